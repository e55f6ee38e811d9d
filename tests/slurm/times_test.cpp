// Time limits, and the lead time of the warning before them.
#include "slurm/submission/times.h"

#include <gtest/gtest.h>

#include <fstream>

#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::slurm::times_test {
namespace {

TEST(TimeLimit, is_read_as_sbatch_reads_it) {
  EXPECT_EQ(time_limit_s("30"), 1800);
  EXPECT_EQ(time_limit_s("1:30"), 90);
  EXPECT_EQ(time_limit_s("4:00:00"), 14400);
  EXPECT_EQ(time_limit_s("2-12"), 216000);
  EXPECT_EQ(time_limit_s("1-0:30"), 88200);
  for (const char* none : {"UNLIMITED", "infinite", "Unlimited"}) EXPECT_EQ(time_limit_s(none), std::nullopt);
  for (const char* wrong : {"", "1h", "1:", "1:2:3:4", "-5", "1-", "a-1", "1-2-3"})
    expect_error(Fault::config, {"not a valid time limit"}, [&] { (void)time_limit_s(wrong); });
}

TEST(LeadTime, leaves_time_for_two_saves_and_a_quarter_of_the_limit_at_most) {
  EXPECT_EQ(lead_time_s(0, 14400), 120) << "nobody knows";
  EXPECT_EQ(lead_time_s(0.2, 14400), 62);
  EXPECT_EQ(lead_time_s(300, 14400), 660);
  EXPECT_EQ(lead_time_s(300, 60), 15);
  EXPECT_EQ(lead_time_s(300, std::nullopt), 660);
}

TEST(LeadTime, the_longest_save_is_read_from_the_log_of_a_run) {
  const ScratchDirectory scratch;
  EXPECT_EQ(measured_save_s(scratch.path()), 0);
  std::ofstream(scratch.path() + "/metrics.jsonl")
      << R"({"event":"checkpoint","step":5,"path":"checkpoints/step-5","seconds":2.5})"
      << "\n"
      << R"({"event":"checkpoint","step":9,"path":"checkpoints/step-9","seconds":1})"
      << "\n"
      << R"({"event":"evaluation","note":"checkpoint","seconds":70})"
      << "\n"
      << R"({"event":"checkpoint","seconds":)";
  EXPECT_EQ(measured_save_s(scratch.path()), 2.5);
}

}  // namespace
}  // namespace lockstep::slurm::times_test
