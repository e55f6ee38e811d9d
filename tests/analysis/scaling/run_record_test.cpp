// What reports read of a run, also of one that was killed, damaged or made by another version.
#include "analysis/report/run_record.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <fstream>

#include "analysis/report/runs_page.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::report::run_record_test {
namespace {

TEST(RunRecord, of_a_killed_run_has_what_is_there) {
  const ScratchDirectory scratch;
  std::ofstream(scratch.path() + "/metrics.jsonl")
      << "{\"event\":\"step\",\"step\":10,\"epoch\":0.5,\"loss\":2,\"step_ms\":7}\n"
      << "{\"event\":\"step\",\"step\":11,\"epoch\":0.55,\"loss\":9,\"step_ms\":1,\"sent\":false}\n"
      << "{\"event\":\"step\",\"step\":20,\"epoch\":1,\"loss\":\"nan\",\"step_ms\":8}\n"
      << "{\"event\":\"evaluation\",\"step\":20,\"eval\":{\"accuracy\":0.5,\"loss\":1}}\n{\"event\":\"st";
  const RunRecord run = read_run(scratch.path());
  ASSERT_EQ(run.steps.size(), 2U) << "a step that sent nothing is no training";
  EXPECT_EQ(run.steps[0].loss, 2);
  EXPECT_TRUE(std::isnan(run.steps[1].loss));
  ASSERT_EQ(run.evaluations.size(), 1U);
  EXPECT_EQ(run.evaluations[0].metric, "accuracy");
  EXPECT_NEAR(run.evaluations[0].at.epoch, 1, 1e-12);
  EXPECT_NE(runs_page({run}).find("Training loss"), std::string::npos);
}

/// The first run is older than these keys: its time is that of its steps, its samples follow from its speed.
TEST(RunRecord, tells_samples_and_time_also_of_runs_that_did_not_log_them) {
  const ScratchDirectory scratch;
  const auto last_place = [&](const std::string& more, const std::string& summary) {
    std::ofstream(scratch.path() + "/metrics.jsonl")
        << "{\"event\":\"step\",\"step\":1,\"epoch\":0.1,\"loss\":2,\"step_ms\":1000}\n"
        << "{\"event\":\"step\",\"step\":11,\"epoch\":1.1,\"loss\":2,\"step_ms\":100" << more << "}\n";
    std::ofstream(scratch.path() + "/summary.json") << summary;
    return read_run(scratch.path()).steps.back().at;
  };
  const RunPosition old = last_place("", R"({"samples_per_s": 80.01, "step_ms": {"median": 100}})");
  EXPECT_EQ(old.samples, 88);
  EXPECT_DOUBLE_EQ(old.seconds, 2);
  const RunPosition logged = last_place(",\"samples\":132,\"elapsed_s\":7", "");
  EXPECT_EQ(logged.samples, 132);
  EXPECT_EQ(logged.seconds, 7);
}

TEST(RunRecord, takes_the_mean_speed_of_runs_that_tell_it) {
  const ScratchDirectory scratch;
  const auto speed = [&](const std::string& more) {
    std::ofstream(scratch.path() + "/summary.json") << R"({"samples_per_s": 80)" << more << "}";
    return read_run(scratch.path()).results.at(kSpeed);
  };
  EXPECT_EQ(speed(""), 80);
  EXPECT_EQ(speed(R"(, "mean_samples_per_s": 60)"), 60);
}

TEST(RunRecord, tells_steps_and_seconds_to_the_target) {
  const ScratchDirectory scratch;
  const auto with_target = [&](const std::string& target) {
    std::ofstream(scratch.path() + "/summary.json")
        << R"({"target": {"until": "accuracy 0.9", )" << target << "}}";
    return read_run(scratch.path());
  };
  using Fact = std::pair<std::string, std::string>;
  const RunRecord run = with_target(R"("reached": true, "step": 70, "seconds": 12.5)");
  for (const Fact& fact : {Fact{"steps to the target", "70"}, Fact{"seconds to the target", "12.5"}})
    EXPECT_EQ(std::ranges::count(run.facts, fact), 1) << fact.first;
  EXPECT_EQ(run.results.at("seconds to accuracy 0.9"), 12.5);
  const RunRecord started = with_target(R"("reached": true, "step": 70, "seconds": 12.5, "run_s": 2.5)");
  EXPECT_EQ(started.results.at("seconds to accuracy 0.9"), 2.5);
  const RunRecord missed = with_target(R"("reached": false)");
  EXPECT_EQ(std::ranges::count(missed.facts, Fact{"target", "accuracy 0.9, not reached"}), 1);
  EXPECT_EQ(missed.target, "accuracy 0.9");
  EXPECT_TRUE(missed.results.empty());
}

TEST(RunRecord, of_no_run_is_refused) {
  const ScratchDirectory scratch;
  expect_error(Fault::config, {scratch.path(), "is not a run directory"},
               [&] { static_cast<void>(read_run(scratch.path())); });
}

TEST(Differences, are_the_settings_that_some_runs_have_otherwise) {
  const RunRecord first{.name = "a", .settings = {{"rate.peak", "0.1"}, {"train.steps", "5"}}};
  const RunRecord second{.name = "b",
                         .settings = {{"rate.peak", "0.2"}, {"train.steps", "5"}, {"new.key", "1"}}};
  const std::vector<std::vector<std::string>> expected{{"new.key", "-", "1"}, {"rate.peak", "0.1", "0.2"}};
  EXPECT_EQ(differences_table({first, second}).rows, expected);
  EXPECT_TRUE(differences_table({first, first}).rows.empty());
}

}  // namespace
}  // namespace lockstep::report::run_record_test
