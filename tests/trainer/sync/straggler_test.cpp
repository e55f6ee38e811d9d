// The artificially slow rank of experiments.
#include <gtest/gtest.h>

#include <vector>

#include "core/device/stream.h"
#include "tests/support/untouched_stream.h"
#include "tests/support/virtual_clock.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/step/straggler.h"

namespace lockstep::trainer::straggler_test {
namespace {

Config slow_rank(const std::string& factor) {
  return Config::parse("{model: mlp}", "slow.yaml",
                       {"debug.straggler_rank=1", "debug.straggler_factor=" + factor}, config_schema());
}

TEST(Straggler, sleeps_in_proportion_to_what_its_own_steps_take) {
  const Config config = slow_rank("3");
  Straggler slow(config.section("debug"), 1, 2);
  const auto compute = make_stream(Device{});
  slow.delay(0, *compute);
  EXPECT_EQ(slow.sleep_s(), 0) << "nothing is known of its steps";
  slow.took(0, 0.003, 0.001);  // two milliseconds of its own
  EXPECT_DOUBLE_EQ(slow.sleep_s(), 0.004);
  slow.delay(1, *compute);
  slow.took(1, 0.006, 0);  // of which it slept four
  EXPECT_NEAR(slow.sleep_s(), 0.004, 1e-9);
  compute->synchronize();
}

TEST(Straggler, sleeps_for_each_microbatch_also_when_step_numbers_repeat) {
  const Config config =
      Config::parse("{model: mlp, debug: {straggler_rank: 1, step_ms: 2}}", "slow.yaml", {}, config_schema());
  const auto compute = make_stream(Device{});
  Straggler fast(config.section("debug"), 0, 2), slow(config.section("debug"), 1, 2);
  EXPECT_DOUBLE_EQ(fast.delay(0, *compute, 1.5), 0.003);
  EXPECT_DOUBLE_EQ(slow.delay(5, *compute), 0.004);
  EXPECT_DOUBLE_EQ(slow.delay(5, *compute, 0.5), 0.002);
  slow.took(5, 0.005, 0);
  slow.took(5, 0.003, 0);  // one millisecond of its own at either load
  EXPECT_NEAR(slow.delay(9, *compute, 0.5), 0.003, 1e-9);
}

TEST(Straggler, pauses_once_at_the_first_step_from_pause_step) {
  const Config config = Config::parse(
      "{model: mlp, debug: {straggler_rank: 1, straggler_factor: 1, pause_s: 0.001, pause_step: 4}}",
      "slow.yaml", {}, config_schema());
  const auto compute = make_stream(Device{});
  Straggler other(config.section("debug"), 0, 2), slow(config.section("debug"), 1, 2);
  EXPECT_EQ(other.delay(4, *compute), 0);
  EXPECT_EQ(slow.delay(3, *compute), 0);
  EXPECT_EQ(slow.delay(6, *compute), 0.001);
  EXPECT_EQ(slow.delay(6, *compute), 0);
}

TEST(Straggler, leaves_other_ranks_alone) {
  const Config config = slow_rank("3");
  Straggler other(config.section("debug"), 0, 2);
  UntouchedStream compute;
  other.delay(0, compute);
  other.took(0, 1, 0);
  EXPECT_EQ(other.sleep_s(), 0);
}

TEST(Straggler, by_turns_slows_one_rank_a_step) {
  const VirtualClock clock;
  const Config config = Config::parse(
      "{model: mlp}", "slow.yaml", {"debug.straggler_rank=-2", "debug.step_ms=1", "debug.straggler_factor=9"},
      config_schema());
  const auto compute = make_stream(Device{});
  std::vector<double> slow(3);
  for (std::int64_t step = 0; step < 12; ++step) {
    int late = 0;
    for (int rank = 0; rank < 3; ++rank) {
      Straggler each(config.section("debug"), rank, 3);
      double began_s = 0, ended_s = 0;
      compute->host([&] { began_s = now_s(); });
      each.delay(step, *compute);
      compute->host([&] { ended_s = now_s(); });
      compute->synchronize();
      const bool slept_more = ended_s - began_s > 5e-3;
      EXPECT_NEAR(ended_s - began_s, slept_more ? 9e-3 : 1e-3, 1e-6);
      late += slept_more ? 1 : 0;
      slow[static_cast<std::size_t>(rank)] += slept_more ? 1 : 0;
    }
    EXPECT_EQ(late, 1);
  }
  for (const double times : slow) EXPECT_GT(times, 0);
}

}  // namespace
}  // namespace lockstep::trainer::straggler_test
