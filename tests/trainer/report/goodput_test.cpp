#include "trainer/report/goodput.h"

#include <gtest/gtest.h>

#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::goodput_test {
namespace {

TEST(Goodput, counts_the_gap_before_a_relaunch_but_not_the_queue) {
  const Goodput result = goodput_of({{1000, 110, 100, 0, 100, "7.0", false},
                                     {1130, 60, 50, 90, 140, "7.0", true},
                                     {9000, 60, 60, 140, 200, "7.1", true}});
  EXPECT_EQ(result.restarts, 2);
  EXPECT_EQ(result.lost_steps, 10);
  EXPECT_DOUBLE_EQ(result.fraction, 200.0 / (110 + 20 + 60 + 60));
}

TEST(Goodput, resuming_from_an_old_checkpoint_loses_steps_of_several_launches) {
  const Goodput result = goodput_of({{0, 10, 10, 0, 10}, {0, 10, 10, 10, 20}, {0, 20, 20, 5, 25}});
  EXPECT_EQ(result.lost_steps, 15);
  EXPECT_DOUBLE_EQ(result.fraction, 25.0 / 40);
  EXPECT_EQ(goodput_of({{0, 10, 10, 0, 10}, {0, 9, 9, 11, 20}}).lost_steps, 0) << "a survivor was ahead";
  EXPECT_EQ(goodput_of({{0, 10, 10, 0, 10}}).restarts, 0);
  EXPECT_EQ(goodput_of({{0, 10, 10, 5, 10}}).restarts, 1) << "started by an earlier release";
}

TEST(Goodput, log_survives_a_torn_line_and_a_rank_of_an_earlier_launch) {
  const ScratchDirectory run;
  LaunchLog cut_off(run.path(), 0, 0);
  cut_off.add(12, 1);
  EXPECT_EQ(cut_off.goodput().restarts, 0);
  std::ofstream(run.path() + "/launches.jsonl", std::ios::app) << R"({"began_s":1)";
  LaunchLog(run.path(), 9, 0).add(20, 1);
  cut_off.add(100000, 1);
  static_cast<void>(cut_off.goodput());
  const Goodput result = LaunchLog(run.path(), 19, 0).goodput();
  EXPECT_EQ(result.restarts, 2);
  EXPECT_EQ(result.lost_steps, 4);
}

}  // namespace
}  // namespace lockstep::trainer::goodput_test
