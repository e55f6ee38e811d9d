// The diagnosis in whole runs of `lockstep train`. The ranks sleep instead of computing.
#include <gtest/gtest.h>

#include "job/report/run_status.h"
#include "tests/support/slow_machine.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer::diagnosed_run_test {
namespace {

class DiagnosedRun : public testing::Test {
 protected:
  DiagnosedRun() { write_tiny_images(scratch_.path() + "/images.h5"); }

  RunEnd run(Overrides overrides, int ranks, int stop_after = 0, bool resume = false) {
    overrides.insert(overrides.begin(), "train.steps=24");
    return run_part(scratch_.path(), directory_, overrides, stop_after, resume, ranks).end;
  }
  [[nodiscard]] LiveStatus status() const { return read_status(directory_).value_or(LiveStatus()); }

  ScratchDirectory scratch_;
  std::string directory_ = scratch_.path() + "/run";
};

TEST_F(DiagnosedRun, names_the_slow_rank_under_synchronous_and_relaxed_rules) {
  const std::vector<Overrides> rules{{"sync.name=bulk"},
                                     {"sync.name=local_sgd", "sync.period=3"},
                                     {"sync.name=delayed", "sync.delayed.warmup_steps=0"}};
  for (Overrides rule : rules) {
    SCOPED_TRACE(rule.front());
    rule.insert(rule.end(), {"debug.straggler_rank=1", "debug.straggler_factor=8"});
    RunDiagnosis diagnosis;
    // On the virtual clock no rank waits, so no rank would cost the others any time.
    with_growing_margin([&](int factor) {
      directory_ += "-next";
      Overrides settings = rule;
      settings.push_back("debug.step_ms=" + std::to_string(20 * factor));
      const auto began = std::chrono::steady_clock::now();
      diagnosis = run(settings, 2).diagnosis;
      const auto planted = std::chrono::milliseconds(24 * 8 * 20 * factor);  // the straggler's steps
      return missed_deadline_if(std::chrono::steady_clock::now() - began > 1.5 * planted);
    });
    EXPECT_EQ(diagnosis.verdict.cause, "slow_rank") << verdict_line(diagnosis.verdict);
    EXPECT_EQ(diagnosis.verdict.rank, 1);
    ASSERT_FALSE(diagnosis.stragglers.empty());
    EXPECT_EQ(diagnosis.stragglers.front().rank, 1);
    EXPECT_EQ(status().verdict.text, diagnosis.verdict.text);
    EXPECT_EQ(status().ranks.size(), 2U);
  }
}

TEST_F(DiagnosedRun, status_continues_after_a_stop_on_another_number_of_ranks) {
  const RunEnd stopped = run({}, 2, 11);
  const LiveStatus before = status();
  EXPECT_EQ(before.step, stopped.steps);
  ASSERT_TRUE(before.checkpoint);
  EXPECT_EQ(before.checkpoint->step, stopped.steps);

  EXPECT_GT(run({}, 1, 0, true).diagnosis.phases_ms.forward, 0);
  const LiveStatus after = status();
  EXPECT_EQ(after.step, 24);
  EXPECT_EQ(after.ranks.size(), 1U);
  ASSERT_EQ(after.loss_history.size(), 24U);
  EXPECT_EQ(after.loss_history.front(), before.loss_history.front());
}

}  // namespace
}  // namespace lockstep::trainer::diagnosed_run_test
