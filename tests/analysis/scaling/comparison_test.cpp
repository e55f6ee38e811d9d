// Two sides of runs whose difference is known.
#include "analysis/report/comparison.h"

#include <gtest/gtest.h>

#include "tests/analysis/scaling/made_study.h"

#include "analysis/report/runs_page.h"

namespace lockstep::report::comparison_test {
namespace {

using scaling::holds;

Side side(const std::string& name, const std::vector<double>& speeds, double accuracy, bool seeds = true) {
  Side all{name, {}};
  for (std::size_t run = 0; run < speeds.size(); ++run)
    all.runs.push_back(
        {.name = name + std::to_string(run),
         .status = "done",
         .settings = {{"run.seed", seeds ? std::to_string(run) : "1"}},
         .results = {{kSpeed, speeds[run]}, {"accuracy", accuracy + 0.001 * static_cast<double>(run % 3)}}});
  return all;
}

std::string words(const Comparison& comparison) {
  std::string text;
  for (const std::string& sentence : comparison.words) text += sentence + "\n";
  return text;
}

TEST(Comparison, tells_faster_and_better_where_they_are_certain) {
  const Comparison found = compared(side("old", {100, 101, 99}, 0.90), side("new", {150, 152, 148}, 0.93));
  EXPECT_PRED2(holds, words(found), "new has 1.500 (");
  EXPECT_PRED2(holds, words(found), "it is faster");
  EXPECT_PRED2(holds, words(found), "by +0.03 (");
  EXPECT_PRED2(holds, words(found), "it is higher");
  const Comparison back = compared(side("new", {150, 152, 148}, 0.93), side("old", {100, 101, 99}, 0.90));
  EXPECT_PRED2(holds, words(back), "it is slower");
  EXPECT_PRED2(holds, words(back), "it is lower");
}

TEST(Comparison, calls_noise_what_may_be_noise) {
  const std::string text =
      words(compared(side("old", {100, 130, 80}, 0.90), side("new", {105, 135, 85}, 0.9001)));
  EXPECT_PRED2(holds, text, "throughput of old: the difference is not statistically significant");
  EXPECT_PRED2(holds, text, "): the difference is not statistically significant");
  EXPECT_PRED2(holds, words(compared(side("old", {100}, 0.9), side("new", {200}, 0.9))),
               "not enough to test for significance");
}

TEST(Comparison, takes_of_runs_that_are_not_done_their_speed_alone) {
  const Side before = side("old", {100, 101, 99}, 0.9);
  Side after = side("new", {150, 152, 148, 151, 149}, 0.9);
  after.runs[3].status = "stopped";
  after.runs[4].status = "running";
  after.runs[0].results.erase("accuracy");
  const Comparison found = compared(before, after);
  EXPECT_EQ(found.table.headers[2], "new, mean of 5");
  ASSERT_EQ(found.table.rows.size(), 2U);
  EXPECT_EQ(found.table.rows[0][2], "150");
  EXPECT_EQ(found.table.rows[1][2], "0.9015 (n = 2)");
  EXPECT_PRED2(holds, words(found),
               "Unfinished runs of new count only towards throughput: new3 (stopped), new4 (running).");
  EXPECT_FALSE(holds(words(found), "Unfinished runs of old"));
}

/// Those of five runs that reach the target soon must not hide that the others never do.
TEST(Comparison, times_to_a_target_count_where_all_runs_reached_it) {
  const auto aimed = [](const std::string& name, std::size_t reached, double seconds) {
    Side all = side(name, {100, 101, 99, 100, 101}, 0.9);
    for (std::size_t run = 0; run < all.runs.size(); ++run) {
      all.runs[run].target = "accuracy 0.9";
      if (run >= reached) continue;
      all.runs[run].results["steps to accuracy 0.9"] = 10 * seconds;
      all.runs[run].results["seconds to accuracy 0.9"] = seconds + static_cast<double>(run);
    }
    return all;
  };
  for (const std::size_t reached : {2U, 0U}) {
    const std::string text = words(compared(aimed("old", 5, 93), aimed("new", reached, 60)));
    EXPECT_PRED2(holds, text, "old reached accuracy 0.9 in 5 of 5 runs.");
    EXPECT_PRED2(holds, text, "new reached accuracy 0.9 in " + std::to_string(reached) + " of 5 runs.");
    EXPECT_FALSE(holds(text, "seconds to")) << text;
  }
  const std::string text = words(compared(aimed("old", 5, 93), aimed("new", 5, 60)));
  EXPECT_PRED2(holds, text, "seconds to accuracy 0.9 of new differs from that of old by -33 (");
  EXPECT_FALSE(holds(text, "of 5 runs")) << text;
}

TEST(Comparison, warns_of_runs_with_one_seed) {
  const Side varied = side("old", {100, 101}, 0.9), copies = side("new", {100, 101}, 0.9, false);
  EXPECT_PRED2(holds, words(compared(varied, copies)), "All runs of new use the same seed");
  EXPECT_FALSE(holds(words(compared(varied, varied)), "same seed"));
}

TEST(Comparison, names_stay_text_on_the_page) {
  const Side evil = side("<b>=1+1", {100, 101}, 0.9);
  const std::string page = runs_page(evil.runs, compared(evil, evil));
  EXPECT_FALSE(holds(page, "<b>"));
  EXPECT_PRED2(holds, page, "=1+1");
}

}  // namespace
}  // namespace lockstep::report::comparison_test
