// A run stops in time for its last checkpoint, and says early when the job is too short for it.
#include "trainer/run/time_limit.h"
#include "tests/support/thread_world.h"

#include <gtest/gtest.h>

#include <cmath>
#include <filesystem>

#include "core/error.h"
#include "tests/support/virtual_clock.h"
#include "tests/trainer/recorded_run.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::trainer::time_limit_test {
namespace {

using Clock = TimeLimit::Clock;

TEST(Duration, reads_units_and_clock) {
  const auto seconds = [](const char* text) { return duration_s(text, "key"); };
  EXPECT_EQ(seconds("90m"), 5400);
  EXPECT_EQ(seconds("1d2h3m4s"), 93784);
  EXPECT_EQ(seconds("12:00:00"), 43200);
  EXPECT_EQ(seconds("2-12:00:01"), 216001);
  // "1:30" is minutes for some batch systems and hours for others, "90" minutes or seconds.
  for (const char* text :
       {"", "90", "1:30", "m", "1h1h", "30m1h", "-5m", "1.5h", "0s", "1:2:3:4", "2-1h", "90m "})
    EXPECT_THROW(static_cast<void>(seconds(text)), Error) << text;
}

TEST(TimeLimit, leaves_time_for_steps_and_saves) {
  const VirtualClock clock;
  TimeLimit limit(host_time() + std::chrono::seconds(100));
  limit.plan_for({.step_s = 5, .save_s = 30});  // 3 steps, 2 saves and 10 s: 85 s
  EXPECT_EQ(limit.reached(), "");
  limit.plan_for({.step_s = 5, .save_s = 40});
  EXPECT_NE(limit.reached().find("time limit, which expires in 1m"), std::string::npos) << limit.reached();
  TimeLimit none(Clock::time_point::max());
  none.plan_for({.step_s = 1e9, .save_s = 1e9});
  EXPECT_EQ(none.reached(), "");
}

/// Each step takes 5 ms.
std::string told_after_20_steps(TimeLimit& limit, std::int64_t steps) {
  std::string told;
  Progress at;
  for (at.done = 1; at.done <= 20; ++at.done) {
    spend_s(5e-3);
    const std::string now = limit.shortfall(at, steps);
    EXPECT_TRUE(now.empty() || told.empty()) << "told twice";
    told += now;
  }
  return told;
}

TEST(TimeLimit, tells_once_that_the_job_is_shorter_than_the_run) {
  const VirtualClock clock;
  TimeLimit limit(host_time() + std::chrono::seconds(2));
  const std::string told = told_after_20_steps(limit, 1'000'000);
  EXPECT_NE(told.find("will not finish within the time limit"), std::string::npos) << told;
  EXPECT_NE(told.find(" of 1000000"), std::string::npos) << told;
  TimeLimit ample(host_time() + std::chrono::seconds(2));
  EXPECT_EQ(told_after_20_steps(ample, 22), "");
}

TEST(JobEnd, is_the_earlier_of_setting_and_slurm) {
  const auto left = [](const std::string& limit, const std::optional<SlurmJob>& job) {
    const Config config = Config::parse("model: mlp", "test", {"run.time_limit=" + limit}, config_schema());
    return TimeLimit(job_end(config.section("run"), job)).left_s();
  };
  SlurmJob job{.id = "17"};
  job.end = std::chrono::system_clock::to_time_t(std::chrono::system_clock::now()) + 600;
  EXPECT_TRUE(std::isinf(left("", std::nullopt)));
  EXPECT_NEAR(left("20m", std::nullopt), 1200, 5);
  EXPECT_NEAR(left("", job), 600, 5);
  EXPECT_NEAR(left("20m", job), 600, 5);
  EXPECT_NEAR(left("5m", job), 300, 5);
  EXPECT_THROW(static_cast<void>(left("soon", std::nullopt)), Error);
}

/// Rank 0 alone knows the end, as under Slurm. The last 10 s are reserved. If the machine is too busy to
/// start in the time before them, the run stops without a step, and the test allows more.
TEST(TimeLimit, stops_all_ranks_with_a_checkpoint_before_the_job_ends) {
  for (int start_s = 1;; start_s *= 4) {
    ASSERT_LT(start_s, 1000) << "the run never takes a step";
    const ScratchDirectory scratch;
    write_tiny_images(scratch.path() + "/images.h5");
    const Config config = tiny_config(scratch.path(), "images", {"train.steps=1000000"});
    const auto end = Clock::now() + std::chrono::seconds(10 + start_s);
    Recorded record;
    std::vector<Outcome> outcomes(2);
    comm::run_ranks_as_threads(2, [&](comm::World& world) {
      RecordingLog log(record, world.rank());
      outcomes[static_cast<std::size_t>(world.rank())] = train(
          config, world, log,
          {.run_directory = scratch.path(), .job_end = world.rank() == 0 ? end : Clock::time_point::max()});
    });
    if (outcomes[0].end.steps == 0) continue;
    for (const Outcome& outcome : outcomes) {
      EXPECT_EQ(outcome.exit_code, 75);
      EXPECT_TRUE(outcome.reason.starts_with("the time limit")) << outcome.reason;
      EXPECT_EQ(outcome.end.steps, outcomes[0].end.steps);
      EXPECT_TRUE(std::filesystem::exists(scratch.path() + "/" + outcome.end.checkpoint + "/manifest.json"));
    }
    EXPECT_TRUE(record.noted("asked to stop by the time limit"));
    return;
  }
}

/// A request takes effect 16 steps later, so the reserve is 10 s + 3 x 17 steps, which is all the time there
/// is: the run asks to stop at once. Without the delay it would ask after 47 steps. Load only lowers the
/// count.
TEST(TimeLimit, counts_the_steps_until_a_request_is_heeded) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  Recorded record;
  const Outcome outcome = run_recorded(
      scratch.path(),
      {"train.steps=1000000", "sync.name=bounded_staleness", "sync.bounded_staleness.bound=16",
       "sync.bounded_staleness.warmup_steps=0", "debug.step_ms=100", "checkpoint.every_minutes=0"},
      1, {.run_directory = scratch.path(), .job_end = Clock::now() + std::chrono::seconds(15)}, record);
  EXPECT_EQ(outcome.exit_code, 75);
  EXPECT_LT(outcome.end.steps, 35);
}

}  // namespace
}  // namespace lockstep::trainer::time_limit_test
