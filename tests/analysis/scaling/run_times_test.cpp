// What launches wrote, made up here: steps with and without exchanges, and traces of two ranks.
#include "analysis/scaling/run_times.h"

#include <gtest/gtest.h>

#include <cmath>
#include <fstream>

#include "tests/analysis/scaling/made_study.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::scaling::run_times_test {
namespace {

TEST(StepTimes, the_median_behind_the_warm_up_counts) {
  std::vector<RunEvent> steps(50, {.step_ms = 20, .wire_bytes = 100});
  for (std::size_t step = 0; step < 10; ++step) steps[step].step_ms = 500;
  steps[30].step_ms = 900;
  const Launch launch = launch_of_steps(steps);
  EXPECT_EQ(launch.step_ms, 20);
  EXPECT_EQ(launch.left_out, 10);
  EXPECT_EQ(launch.steps, 40);
  for (RunEvent& step : steps) step.asynchronous = true;
  EXPECT_EQ(launch_of_steps(steps).step_ms, 42) << "stalls of asynchronous groups count";
}

TEST(StepTimes, steps_whose_bytes_are_pending_lower_no_figure) {
  std::vector<RunEvent> steps(50, {.step_ms = 20, .wire_bytes = 100});
  for (std::size_t step = 30; step < 46; ++step) steps[step] = {.step_ms = 20, .bytes_pending = true};
  EXPECT_EQ(launch_of_steps(steps).step_ms, 20);
}

/// Every eighth step exchanges and takes 80 ms longer, which no median of steps shows.
TEST(StepTimes, exchanges_every_few_steps_are_shared_out) {
  std::vector<RunEvent> steps;
  for (int step = 1; step <= 90; ++step)
    steps.push_back(step % 8 == 0 ? RunEvent{.step_ms = 100, .wire_bytes = 800} : RunEvent{.step_ms = 20});
  EXPECT_NEAR(launch_of_steps(steps).step_ms, 30, 1e-9);
}

/// The schedule `library` counts no bytes; a group of `hybrid` sends some in every step.
TEST(StepTimes, exchanges_are_found_by_what_ranks_agreed_on) {
  for (const int bytes : {0, 100}) {
    std::vector<RunEvent> steps;
    for (int step = 1; step <= 90; ++step)
      steps.push_back({.step_ms = step % 8 == 0 ? 100.0 : 20, .wire_bytes = bytes, .agreed = step % 8 == 0});
    EXPECT_NEAR(launch_of_steps(steps).step_ms, 30, 1e-9) << bytes;
  }
}

TEST(StepTimes, what_sending_costs_is_the_difference_of_turns) {
  std::vector<RunEvent> steps(40, {.step_ms = 90});
  for (int step = 0; step < 42; ++step) {
    const bool sent = step / 6 % 2 == 0;
    steps.push_back({.step_ms = (sent ? 25.0 : 20.0) + (step % 6 == 0 ? 500 : 0), .sent = sent});
  }
  EXPECT_EQ(exposed_of(steps), 5);
  steps.resize(40);
  EXPECT_TRUE(std::isnan(exposed_of(steps)));
}

/// Samples come 10 ms late, to rank 1 20 ms; rank 1 works 90 ms, the others 70; sums take 10 ms more.
const MadeMachine kMachine{
    [](int rank, int) { return MadeWork{.samples = rank == 1 ? 20.0 : 10, .work = rank == 1 ? 90.0 : 70}; },
    10};

TEST(Traces, a_step_is_taken_apart) {
  const Launch launch = made_launch(kMachine, 2);
  EXPECT_NEAR(launch.traced_ms, 120, 1e-9);
  ASSERT_EQ(launch.ranks.size(), 2U);
  EXPECT_NEAR(launch.ranks[0].busy_ms, 70, 1e-9);
  EXPECT_NEAR(launch.ranks[1].busy_ms, 90, 1e-9);
  EXPECT_NEAR(launch.ranks[1].samples_ms, 20, 1e-9);
  EXPECT_EQ(launch.ranks[0].last, 0);
  EXPECT_NEAR(launch.ranks[1].last, 1, 1e-9);
  EXPECT_NEAR(launch.phases.data, 15, 1e-9);
  EXPECT_NEAR(launch.phases.forward, 40, 1e-9);
  EXPECT_NEAR(launch.phases.backward, 40, 1e-9);
  EXPECT_NEAR(launch.phases.exposed, 25, 1e-9);
  EXPECT_NEAR(launch.phases.other, 0, 1e-9);
  EXPECT_NEAR(launch.phases.communication, 25, 1e-9);
}

TEST(Traces, waits_and_work_add_up_to_the_step) {
  const Waits waits = made_launch(kMachine, 2).waits;
  EXPECT_NEAR(waits.communication, 10, 1e-9);
  EXPECT_NEAR(waits.samples, 10, 1e-9);
  EXPECT_NEAR(waits.uneven_samples, 10, 1e-9);
  EXPECT_NEAR(waits.uneven_work, 10, 1e-9);
  EXPECT_NEAR(waits.all() + 80, 120, 1e-9);
}

TEST(Traces, rules_without_a_wait_in_each_step_count_by_their_kernels) {
  auto traces = made_traces(even(80), 2);
  for (auto& spans : traces)
    std::erase_if(spans, [](const Span& span) { return span.name == "wait for sums"; });
  Launch launch;
  add_traces(traces, launch);
  EXPECT_NEAR(launch.traced_ms, 80, 1e-9);
  EXPECT_NEAR(launch.waits.all(), 0, 1e-9);
}

TEST(Traces, too_few_steps_or_a_rank_without_a_trace_tell_nothing) {
  Launch launch;
  add_traces({made_traces(kMachine, 2)[0], {}}, launch);
  add_traces(made_traces(kMachine, 2, 1), launch);
  EXPECT_TRUE(launch.ranks.empty());
  EXPECT_EQ(launch.traced_ms, 0);
}

TEST(RunTimes, traced_steps_do_not_count_and_foreign_lines_do_no_harm) {
  const ScratchDirectory scratch;
  {
    std::ofstream file(scratch.path() + "/metrics.jsonl");
    file << "no JSON\n[1]\n{\"event\":\"note\",\"text\":\"<b>\"}\n";
    for (int step = 0; step < 40; ++step)
      file << "{\"event\":\"step\",\"step_ms\":" << (step < 34 ? 12 : 99) << ",\"wire_bytes\":8}\n";
  }
  const Launch launch = read_launch_times(scratch.path(), 1, 34);
  EXPECT_EQ(launch.step_ms, 12);
  EXPECT_EQ(launch.p95_ms, 12);
  EXPECT_TRUE(launch.ranks.empty());
  expect_error(Fault::internal, {"logged no steps"},
               [] { static_cast<void>(read_launch_times("/nowhere", 1, 6)); });
}

}  // namespace
}  // namespace lockstep::scaling::run_times_test
