// Verdicts on made-up step times. The ranks wait for the busiest one, as they do in a real step.
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <functional>

#include "job/bottleneck/monitor.h"
#include "tests/support/thread_world.h"
#include "tests/support/virtual_clock.h"

namespace lockstep::trainer::verdict_test {
namespace {

using enum Activity;

/// Changes a healthy step of 100 ms. The wait that it sets is exposed communication.
using Plant = std::function<void(StepTimes& times, int rank, int step)>;

StepTimes made_step(const Plant& plant, int ranks, int rank, int step) {
  StepTimes own;
  float most_busy = 0;
  for (int each = 0; each < ranks; ++each) {
    StepTimes times{.seconds = {{0.002f, 0.03f, 0.055f, 0.005f, 0.003f, 0, 0, 0, 0.005f}}, .input_size = 32};
    plant(times, each, step);
    most_busy = std::max(most_busy, times.seconds.busy());
    if (each == rank) own = times;
  }
  own.seconds[wait] += most_busy - own.seconds.busy();
  return own;
}

void on_ranks(int ranks, const std::function<void(comm::Control&)>& work) {
  comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
    comm::Control control(world.transport(60));
    work(control);
  });
}

/// Of 40 steps on four ranks.
Totals totals_of(const Plant& plant, const RankSetup& setup = {}) {
  Totals totals;
  on_ranks(4, [&](comm::Control& control) {
    std::vector<StepTimes> steps;
    for (int step = 0; step < 40; ++step) steps.push_back(made_step(plant, 4, control.rank(), step));
    const Totals combined = combine_steps(steps, setup, control);
    if (control.rank() == 0) totals = combined;
  });
  return totals;
}

const JobFacts kTwoHosts{.hosts = {"a", "a", "b", "b"}, .parameters = 1e5, .tensors = 10};

Plant adding(Activity activity, float seconds, const std::vector<int>& ranks = {0, 1, 2, 3}, int every = 1) {
  return [=](StepTimes& times, int rank, int step) {
    if (std::ranges::count(ranks, rank) > 0 && step % every == 0) times.seconds[activity] += seconds;
  };
}

/// `gain` is that of removing the planted time; the verdict may include the healthy step's share.
Verdict expect_cause(const Plant& plant, const std::string& cause, std::optional<int> rank, double gain) {
  const Verdict verdict = verdict_on(totals_of(plant), kTwoHosts);
  EXPECT_EQ(verdict.cause, cause) << verdict_line(verdict);
  EXPECT_EQ(verdict.rank, rank) << verdict_line(verdict);
  EXPECT_NEAR(verdict.gain, gain, 0.03) << verdict_line(verdict);
  EXPECT_EQ(verdict.remedy.empty(), cause == "healthy");
  return verdict;
}

TEST(Verdicts, ordinary_costs_and_noise_are_healthy) {
  expect_cause(adding(data, 0), "healthy", {}, 0);
  expect_cause(adding(forward, 0.05f), "healthy", {}, 0);
  expect_cause(adding(wait, 0.015f), "healthy", {}, 0);
  expect_cause(adding(evaluation, 0.3f, {0, 1, 2, 3}, 20), "healthy", {}, 0);
  expect_cause(adding(backward, 0.005f, {2}), "healthy", {}, 0);
  expect_cause(
      [](StepTimes& times, int rank, int step) { times.seconds[forward] += step % 4 == rank ? 0.01f : 0; },
      "healthy", {}, 0);
}

TEST(Verdicts, waiting_is_charged_to_the_rank_and_the_phase_that_cause_it) {
  EXPECT_EQ(expect_cause(adding(data, 0.1f, {2}), "data", 2, 0.5).host, "b");
  expect_cause(adding(backward, 0.1f, {3}), "slow_rank", 3, 0.5);
  expect_cause(adding(forward, 1, {1}, 10), "slow_rank", 1, 0.5);
  expect_cause(adding(checkpoint, 1, {0}, 10), "checkpoints", 0, 0.5);
  expect_cause(adding(evaluation, 1, {0}, 10), "evaluation", 0, 0.5);
  expect_cause(adding(garbage, 1, {1}, 10), "garbage_collection", 1, 0.5);
  EXPECT_NE(expect_cause(adding(other, 0.1f, {0}), "slow_rank", 0, 0.5).remedy.find("logging"),
            std::string::npos);
}

TEST(Verdicts, a_cause_on_all_ranks_names_none) {
  expect_cause(adding(data, 0.1f), "data", {}, 0.5);
  expect_cause(adding(optimizer, 0.1f), "optimizer", {}, 0.5);
  expect_cause(adding(other, 0.1f), "other", {}, 0.5);
  expect_cause(adding(wait, 0.1f), "communication", {}, 0.5);
  expect_cause(adding(forward, 1, {0, 1, 2, 3}, 10), "stalls", {}, 0.5);
}

TEST(Verdicts, ranks_that_take_turns_cost_every_step) {
  for (const auto& [activity, cause] : {std::pair{data, "data"}, {forward, "stalls"}})
    expect_cause(
        [=](StepTimes& times, int rank, int step) { times.seconds[activity] += step % 4 == rank ? 0.1f : 0; },
        cause, {}, 0.5);
}

TEST(Verdicts, a_host_is_slow_only_if_all_its_ranks_are) {
  EXPECT_EQ(expect_cause(adding(forward, 0.1f, {2, 3}), "slow_host", {}, 0.5).host, "b");
  const Verdict two = expect_cause(adding(forward, 0.1f, {1, 2}), "slow_rank", {}, 0.5);
  EXPECT_TRUE(two.host.empty() && two.text.starts_with("each of the ranks 1, 2 ")) << two.text;
}

TEST(Verdicts, a_larger_batch_gains_only_its_excess_over_the_mean) {
  const auto larger_on = [](const std::function<int(int)>& rank_in) -> Plant {
    return [=](StepTimes& times, int rank, int step) {
      if (rank != rank_in(step)) return;
      times.input_size *= 3;
      times.seconds[backward] += 0.17f;
    };
  };
  expect_cause(larger_on([](int) { return 1; }), "unequal_batches", 1, 0.75 * 0.17 / 0.27);
  expect_cause(larger_on([](int step) { return step % 4; }), "unequal_batches", {}, 0.75 * 0.17 / 0.27);
}

TEST(Verdicts, the_larger_of_two_causes_is_named) {
  expect_cause([](StepTimes& times, int rank,
                  int) { times.seconds[rank == 0 ? data : forward] += rank == 0 ? 0.2f : 0.05f; },
               "data", 0, 0.5);
}

TEST(Verdicts, threads_need_both_too_few_cores_and_a_measured_delay) {
  const auto with = [](const RankSetup& setup) {
    return verdict_on(totals_of(adding(data, 0), setup), kTwoHosts);
  };
  const Verdict crowded = with({.threads = 8, .cores = 8, .preempted = 0.5f});
  EXPECT_EQ(crowded.cause, "threads");
  EXPECT_TRUE(crowded.remedy.starts_with("set OMP_NUM_THREADS=4")) << crowded.remedy;
  const RankSetup delayed{.threads = 8, .cores = 8, .preempted = 0.2f};
  EXPECT_NEAR(verdict_on(totals_of(adding(forward, 0.6f, {0, 1, 2, 3}, 2), delayed), kTwoHosts).gain, 0.75,
              0.01);
  EXPECT_EQ(verdict_on(totals_of(adding(data, 0.1f), delayed), kTwoHosts).cause, "data");
  EXPECT_EQ(with({.threads = 8, .cores = 8}).cause, "healthy");
  EXPECT_EQ(with({.threads = 4, .cores = 8, .preempted = 0.5f}).cause, "busy_cores");
  EXPECT_EQ(with({.threads = 4, .cores = 8, .preempted = 0.1f}).cause, "healthy");
}

TEST(Verdicts, remedies_say_how_much_is_needed_and_what_it_gains) {
  EXPECT_NE(verdict_on(totals_of(adding(data, 0.25f)), kTwoHosts).remedy.find("from 0 to 3"),
            std::string::npos);
  const Totals slow_link = totals_of(adding(wait, 0.09f));  // half of a step
  JobFacts facts = kTwoHosts;
  facts.gradient_values = 1e6;
  facts.compressors = {{"cheap", 0.0095, 2}, {"dear", 0.09, 100}};
  EXPECT_TRUE(
      verdict_on(slow_link, facts).remedy.starts_with("--set compress.name=cheap would save about 20 %"));
  facts.compressors.erase(facts.compressors.begin());
  EXPECT_TRUE(verdict_on(slow_link, facts).remedy.starts_with("gradient accumulation"));
  facts.reductions_per_step = 2;
  EXPECT_TRUE(verdict_on(slow_link, facts).remedy.ends_with("the last would save about 25 %"));
  EXPECT_NEAR(verdict_on(slow_link, facts).gain, 0.25, 1e-3);
}

TEST(Verdicts, the_remedy_for_checkpoints_names_the_setting_that_causes_them) {
  const Totals saving = totals_of(adding(checkpoint, 1, {0}, 10));
  const auto remedy = [&](JobFacts::Intervals intervals) {
    JobFacts facts = kTwoHosts;
    facts.route = JobFacts::Route::builtin;
    facts.intervals = intervals;
    facts.intervals.total_steps = 40;
    return verdict_on(saving, facts).remedy;
  };
  const std::string faster = ", or use a faster file system";
  const std::string evaluations = " (each evaluation saves a checkpoint)" + faster;
  EXPECT_EQ(remedy({.save_steps = 2, .save_minutes = 10, .evaluation_steps = 20}),
            "raise checkpoint.every_steps" + faster);
  EXPECT_EQ(remedy({.save_minutes = 10, .evaluation_steps = 1}), "raise eval.every_steps" + evaluations);
  EXPECT_EQ(remedy({.save_steps = 20, .evaluation_steps = 2, .evaluates_by_epochs = true}),
            "raise eval.every_epochs" + evaluations);
  EXPECT_EQ(remedy({.save_steps = 10, .evaluation_steps = 10}),
            "raise checkpoint.every_steps and eval.every_steps" + evaluations);
  EXPECT_EQ(remedy({.save_steps = 40, .save_minutes = 0.1}), "raise checkpoint.every_minutes" + faster);
  EXPECT_EQ(remedy({}), "use a faster file system");
}

TEST(Verdicts, what_cannot_be_measured_is_unknown) {
  EXPECT_EQ(verdict_on({}, {}).cause, "unknown");
  EXPECT_EQ(verdict_on(totals_of(adding(data, 1), {.failed = true}), kTwoHosts).cause, "unknown");
  JobFacts facts = kTwoHosts;
  facts.knows_data = false;
  EXPECT_EQ(verdict_on(totals_of(adding(other, 0.1f)), facts).cause, "other");
  facts.knows_forward = false;
  EXPECT_EQ(verdict_on(totals_of(adding(other, 0.1f)), facts).cause, "unknown");
  EXPECT_EQ(verdict_on(totals_of(adding(other, 0)), facts).cause, "healthy");
  facts.knows_wait = false;
  EXPECT_EQ(verdict_on(totals_of(adding(other, 0)), facts).cause, "unknown");
}

TEST(Verdicts, no_rank_is_slow_if_its_waiting_counts_as_forward_time) {
  const Plant hidden_wait = [](StepTimes& times, int rank, int) {
    times.seconds[rank == 1 ? data : forward] += 0.014f;
  };
  JobFacts facts = kTwoHosts;
  facts.knows_wait = false;
  const Verdict verdict = verdict_on(totals_of(hidden_wait), facts);
  EXPECT_EQ(verdict.cause, "unknown") << verdict_line(verdict);
}

TEST(Verdicts, a_power_limit_explains_only_what_the_other_gpus_do_faster) {
  const auto blames_gpu = [](Activity slow, const std::vector<std::uint32_t>& reasons) {
    Totals totals = totals_of(adding(slow, 0.1f, {3}));
    for (std::size_t rank = 0; rank < 4; ++rank) totals.ranks[rank].setup.throttling = reasons[rank];
    return verdict_on(totals, kTwoHosts).text.find("throttled") != std::string::npos;
  };
  constexpr std::uint32_t kLimit = 0x04, kPowerBrake = 0x80;  // nvmlClocksEventReasons
  EXPECT_FALSE(blames_gpu(backward, {kLimit, kLimit, kLimit, kLimit}));
  EXPECT_FALSE(blames_gpu(backward, {0, kLimit, kLimit, kLimit}));
  EXPECT_FALSE(blames_gpu(other, {0, 0, 0, kLimit}));
  EXPECT_TRUE(blames_gpu(backward, {0, 0, 0, kLimit}));
  EXPECT_TRUE(blames_gpu(backward, {kLimit, kLimit, kLimit, kLimit | kPowerBrake}));
}

TEST(Verdicts, the_milliseconds_in_the_text_are_the_gain) {
  const Plant in_turns = [](StepTimes& times, int rank, int step) {
    times.seconds[data] += step % 4 == rank ? 0.1f : 0;
  };
  const Verdict verdict = verdict_on(totals_of(in_turns), kTwoHosts);
  EXPECT_TRUE(verdict.text.ends_with("costs 102.0 ms per step, of 200.0 ms")) << verdict.text;
  EXPECT_NEAR(verdict.gain, 102.0 / 200, 1e-4);
}

TEST(Verdicts, only_ranks_on_several_hosts_have_a_network_to_check) {
  const Totals slow_link = totals_of(adding(wait, 0.1f));
  EXPECT_NE(verdict_on(slow_link, kTwoHosts).remedy.find("network"), std::string::npos);
  EXPECT_EQ(verdict_on(slow_link, {.hosts = {"a", "a", "a", "a"}}).remedy.find("network"), std::string::npos);
}

TEST(Verdicts, a_line_outside_the_model_is_a_cause_only_with_enough_samples_and_on_cpus) {
  const auto with = [](const LineSamples::Place& place, double samples, bool gpu) {
    Totals totals = totals_of(adding(forward, 0.1f));
    totals.lines.add(forward, place, {1.0, samples});
    totals.lines.add(forward, {}, {0.3, samples});
    JobFacts facts = kTwoHosts;
    facts.gpu = gpu;
    return verdict_on(totals, facts);
  };
  const Verdict metric = with({"a.py", 7, "score", true}, 50, false);
  EXPECT_EQ(metric.cause, "other");
  EXPECT_NEAR(metric.gain, 0.5, 1e-4);
  EXPECT_EQ(slow_lines_text(metric), "a.py:7 in score(), 100.0 ms per step");
  EXPECT_EQ(with({"a.py", 7, "score", true}, 5, false).cause, "healthy");
  EXPECT_EQ(with({"a.py", 7, "forward", false}, 50, false).cause, "healthy");
  EXPECT_TRUE(with({"a.py", 7, "score", true}, 50, true).lines.empty());
}

TEST(Verdicts, a_line_with_time_in_two_activities_is_named_once_with_their_sum) {
  Totals totals = totals_of(adding(forward, 0.1f));
  for (const Activity activity : {forward, other})
    totals.lines.add(activity, {"a.py", 7, "score"}, {1.0, 50});
  EXPECT_EQ(slow_lines_text(verdict_on(totals, kTwoHosts)), "a.py:7 in score(), 133.0 ms per step");
}

TEST(Monitors, name_the_line_of_the_rank_that_the_others_wait_for) {
  const VirtualClock clock;
  on_ranks(3, [](comm::Control& control) {
    Monitor monitor(control, "n");
    for (int step = 0; step < 20; ++step)
      monitor.add(made_step(adding(other, 0.097f, {2}), 3, control.rank(), step));
    ObservedCode code{.settings = {"float64"}};
    code.lines.add(other, {"a.py", 1 + control.rank(), "<module>"}, {control.rank() == 2 ? 1.5 : 0.06, 9});
    for (int line = 10; line < 20 && control.rank() == 2; ++line)
      code.lines.add(other, {"a.py", line, ""}, {0.05, 3});
    monitor.exchange({}, "", code);
    if (control.rank() != 0) return;
    const Verdict verdict = monitor.conclude({}).verdict;
    EXPECT_EQ(verdict.rank, 2);
    EXPECT_EQ(slow_lines_text(verdict), "a.py:3, 75.0 ms per step");
    EXPECT_TRUE(observations_text(verdict).starts_with("the model computes in float64"));
  });
}

TEST(Monitors, recommend_no_compressor_whose_cost_was_not_measured) {
  const VirtualClock clock;
  on_ranks(2, [](comm::Control& control) {
    Monitor monitor(control, "n");
    for (int step = 0; step < 20; ++step) monitor.add(made_step(adding(wait, 2), 2, control.rank(), step));
    monitor.exchange({.gpu_utilisation = 1, .throttling = 0x04}, "");
    if (control.rank() != 0) return;
    LiveStatus status;
    monitor.describe(status, {.gpu = true, .gradient_values = 1e6});
    EXPECT_TRUE(status.verdict.remedy.starts_with("gradient accumulation")) << status.verdict.remedy;
    EXPECT_TRUE(status.ranks[1].gpu->throttled.empty());  // all are at their power limit
  });
}

TEST(Monitors, report_after_a_minute_and_when_the_cause_changes) {
  const VirtualClock clock;  // so the load of this machine is no cause
  on_ranks(2, [](comm::Control& control) {
    const Plant later = [](StepTimes& times, int rank, int step) {
      if (rank == 1 && step >= 900 && step < 1200) times.seconds[data] += 0.1f;
    };
    Monitor monitor(control, "n" + std::to_string(control.rank()));
    std::vector<std::pair<int, std::string>> lines;
    for (int step = 0; step < 1800; ++step) {
      monitor.add(made_step(later, 2, control.rank(), step));
      if (step % 30 != 29) continue;
      monitor.exchange({}, "");
      if (control.rank() != 0) continue;
      LiveStatus status;
      monitor.describe(status, {});
      if (const std::string line = monitor.announce(status.verdict); !line.empty())
        lines.emplace_back(step, line);
    }
    if (control.rank() != 0) return;
    ASSERT_EQ(lines.size(), 3U);
    EXPECT_TRUE(lines[0].first < 640 && lines[0].second.starts_with("healthy")) << lines[0].second;
    EXPECT_TRUE(lines[1].first < 1050 && lines[1].second.starts_with("data: rank 1 on n1"))
        << lines[1].second;
    EXPECT_TRUE(lines[2].second.starts_with("healthy")) << lines[2].second;
    const RunDiagnosis whole = monitor.conclude({});
    ASSERT_EQ(whole.stragglers.size(), 1U);
    EXPECT_EQ(whole.stragglers[0].rank, 1);
    EXPECT_NEAR(whole.stragglers[0].last_in, 1 / 6.0, 1e-6);
    EXPECT_NEAR(whole.stragglers[0].cost_ms, 100 / 6.0, 1e-3);
    EXPECT_NEAR(whole.exposed_comm_ms, 5, 1e-3);
  });
}

TEST(Monitors, compare_the_same_steps_of_ranks_that_are_at_different_ones) {
  const VirtualClock clock;
  on_ranks(2, [](comm::Control& control) {
    Monitor monitor(control, "n");
    const Plant saves = adding(checkpoint, 1, {0}, 10);
    int step = 0;
    for (const int end : {control.rank() == 0 ? 13 : 7, control.rank() == 0 ? 20 : 25}) {
      for (; step < end; ++step) monitor.add(made_step(saves, 2, control.rank(), step));
      EXPECT_EQ(monitor.exchange({}, "").steps, end < 20 ? 7 : 13);
    }
    if (control.rank() != 0) return;
    LiveStatus status;
    monitor.describe(status, {.knows_data = false});
    EXPECT_NEAR(status.checkpoint_s, 2, 1e-4);
    EXPECT_NEAR(status.step_ms, 100, 1e-2);
    EXPECT_NEAR(status.ranks[1].phases_ms.wait, 5, 1e-2) << "checkpoints are apart";
    EXPECT_TRUE(std::isnan(status.phases_ms.data));
    EXPECT_NEAR(status.phases_ms.other, 5, 1e-2);
  });
}

}  // namespace
}  // namespace lockstep::trainer::verdict_test
