// The reader of status.json returns what the writer stored, and the file does not grow with the steps.
#include "job/report/run_status.h"

#include <gtest/gtest.h>

#include <cmath>
#include <fstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::run_status_test {
namespace {

TEST(LiveStatus, the_reader_returns_what_was_written) {
  const ScratchDirectory scratch;
  EXPECT_FALSE(read_status(scratch.path()));
  ASSERT_TRUE(write_status(
      scratch.path(),
      {.step = 7,
       .loss = INFINITY,
       .loss_history = {{1, 2.5}, {7, 0.5}},
       .phases_ms = {.data = 3},
       .ranks = {{.host = "n1"}, {.rank = 1, .host = "n2", .caused_ms = 4, .gpu = GpuStatus{0.5, {"power"}}}},
       .verdict = {.cause = "data", .rank = 1, .gain = 0.25},
       .checkpoint = LiveStatus::Checkpoint{.step = 5}}));

  const LiveStatus status = read_status(scratch.path()).value();
  EXPECT_EQ(status.step, 7);
  EXPECT_FALSE(status.total_steps);
  EXPECT_EQ(status.loss, INFINITY);
  EXPECT_EQ(status.loss_history, (std::vector<LossHistory::Point>{{1, 2.5}, {7, 0.5}}));
  EXPECT_EQ(status.phases_ms.data, 3);
  EXPECT_TRUE(std::isnan(status.phases_ms.forward));
  ASSERT_EQ(status.ranks.size(), 2U);
  EXPECT_FALSE(status.ranks[0].gpu);
  EXPECT_EQ(status.ranks[1].gpu.value().throttled, std::vector<std::string>{"power"});
  EXPECT_EQ(status.verdict.rank, 1);
  EXPECT_EQ(status.checkpoint.value().step, 5);
}

TEST(LiveStatus, damaged_fields_are_unknown_and_the_others_are_read) {
  const ScratchDirectory scratch;
  std::ofstream(scratch.path() + "/status.json")
      << R"({"step": 3, "step_ms": "x", "ranks": 2, "verdict": []})";
  const LiveStatus status = read_status(scratch.path()).value();
  EXPECT_EQ(status.step, 3);
  EXPECT_TRUE(std::isnan(status.step_ms));
  EXPECT_EQ(status.verdict.cause, "unknown");
}

TEST(LiveStatus, the_loss_history_is_bounded_and_spans_the_run) {
  for (const std::int64_t every : {1, 10}) {
    LossHistory history;
    for (std::int64_t step = every; step <= 100'000; step += every) {
      history.add(step, step == 3 * every ? NAN : 1.0);
      ASSERT_LE(history.points().size(), LossHistory::kMostPoints);
    }
    EXPECT_GT(history.points().size(), LossHistory::kMostPoints / 2);
    EXPECT_EQ(history.points().front().first, every);
    EXPECT_GT(history.points().back().first, 98'000);
  }
}

}  // namespace
}  // namespace lockstep::trainer::run_status_test
