// The order and the rows of a sweep's ranking.
#include "analysis/report/ranking.h"

#include <gtest/gtest.h>

#include <sstream>

#include "tests/analysis/scaling/made_study.h"

namespace lockstep::report::ranking_test {
namespace {

using scaling::holds;

RunRecord finished(const std::string& name, const std::string& metric, double value) {
  RunRecord run;
  run.name = name;
  run.status = "done";
  run.settings = {{"rate.peak", name}, {"run.seed", "1"}};
  run.results[metric] = value;
  run.evaluations.push_back({{}, metric, value});
  return run;
}

std::string order_of(const std::vector<RunRecord>& runs) {
  std::string names;
  for (const RunRecord& run : rank_runs(runs).runs) names += run.name;
  return names;
}

TEST(Ranking, follows_the_direction_of_the_metric_and_puts_unfinished_runs_last) {
  for (const auto& [metric, order] : {std::pair{"accuracy", "cbnsf"}, {"digit/loss", "bcnsf"}}) {
    std::vector runs{finished("f", metric, 0.9), finished("s", metric, 0.9), finished("n", metric, kUnknown),
                     finished("b", metric, 0.2), finished("c", metric, 0.7)};
    runs[0].status = "failed";
    runs[1].status = "stopped";
    EXPECT_EQ(order_of(runs), order);
  }
}

TEST(Ranking, takes_the_direction_that_the_runs_recorded) {
  std::vector runs{finished("a", "drift", 0.8), finished("b", "drift", 0.2)};
  EXPECT_EQ(order_of(runs), "ab");
  for (RunRecord& run : runs) run.evaluations.back().mode = "min";
  EXPECT_EQ(order_of(runs), "ba");
}

TEST(Ranking, with_a_common_target_the_fastest_run_wins) {
  std::vector runs{finished("a", "accuracy", 0.8), finished("b", "accuracy", 0.95),
                   finished("c", "accuracy", 0.91)};
  for (RunRecord& run : runs) run.target = "accuracy 0.9";
  runs[1].results["seconds to accuracy 0.9"] = 20;
  runs[2].results["seconds to accuracy 0.9"] = 10;
  EXPECT_EQ(order_of(runs), "cba");
  EXPECT_EQ(rank_runs(runs).table.rows[2][2], "not reached");
}

TEST(Ranking, warns_if_it_ranks_by_losses_with_different_settings) {
  for (const std::string metric : {"loss", "accuracy"}) {
    std::vector runs{finished("a", metric, 0.5), finished("b", metric, 0.6)};
    for (RunRecord& run : runs) run.settings["loss.name"] = "mse";
    EXPECT_FALSE(holds(ranking_text(rank_runs(runs)), "Warning"));
    runs[1].settings["loss.name"] = "huber";
    EXPECT_EQ(holds(ranking_text(rank_runs(runs)), "differ in loss.name"), metric == "loss");
  }
}

TEST(Ranking, shows_what_differs_and_every_reason_within_100_columns) {
  std::vector runs{finished("a", "accuracy", 0.5), finished("b", "accuracy", 0.6)};
  runs[0].status = "failed";
  for (int word = 0; word < 31; ++word) runs[0].reason += "reason ";
  runs[0].reason += "end";
  const std::string text = ranking_text(rank_runs(runs));
  EXPECT_PRED2(holds, text, "b: rate.peak=b\n");
  EXPECT_PRED2(holds, text, " end\n");
  std::istringstream lines(text);
  for (std::string line; std::getline(lines, line);) EXPECT_LE(line.size(), 100U) << line;
}

}  // namespace
}  // namespace lockstep::report::ranking_test
