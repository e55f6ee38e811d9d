// AutoChoice on simulated trainings.
#include <gtest/gtest.h>

#include <cmath>
#include <iostream>

#include "tests/comm/compress/auto_training.h"

namespace lockstep::comm::auto_choice_test {
namespace {

Job drawn_job(std::uint64_t seed) {
  std::mt19937_64 random(seed);
  const auto between = [&](double low, double high) {
    return low * std::pow(high / low, static_cast<double>(random() >> 11) * 0x1p-53);
  };
  const auto sometimes = [&](double value) { return random() % 3 == 0 ? value : 0; };
  Job job{.compute_s = between(0.02, 2)};
  job.transfer_s = [seconds = job.compute_s * between(0.02, 30)](int) { return seconds; };
  job.latency_s += sometimes(job.compute_s * between(0.001, 0.05));
  job.encode_s = sometimes(job.compute_s * between(0.005, 0.15));
  job.unknown_s = sometimes(job.compute_s * between(0.002, 0.05));
  job.last_bucket = between(0.02, 0.4);
  job.buckets = static_cast<int>(between(1, 20));
  job.variation = sometimes(0.5);
  job.straggling = sometimes(1);
  job.growth = sometimes(2);
  job.slow_steps = static_cast<int>(sometimes(between(3, 40)));
  job.held = [share = sometimes(between(0.1, 1)), period = static_cast<int>(between(100, 2000))](int step) {
    return step / period % 2 == 0 ? share : share / 2;
  };
  job.burst_s = sometimes(job.compute_s * between(0.01, 1));
  job.wait_noise_s = sometimes(job.compute_s * between(0.02, 0.5));
  job.seed = seed;
  return job;
}

TEST(AutoChoice, drawn_trainings_take_about_the_time_of_their_best_level) {
  constexpr int kRuns = 1000;
  int needless = 0, missed = 0, restless = 0;
  std::vector<double> ratios;
  double sum = 0, exact_sum = 0, coarsest_sum = 0;
  for (std::uint64_t seed = 0; seed < kRuns; ++seed) {
    const Job job = drawn_job(seed);
    const Outcome outcome = train(job);
    std::array<double, kShares.size()> fixed{};
    for (std::size_t level = 0; level < fixed.size(); ++level) fixed.at(level) = fixed_total_s(job, level);
    const double best_s = std::ranges::min(fixed), gain = 1 - best_s / fixed[0];
    const auto compressed = kSteps - std::ranges::count(outcome.levels, 0);
    needless += compressed > kSteps / 50 && gain < 0.01 ? 1 : 0;
    missed += gain > 0.15 && outcome.total_s > (1 - gain / 2) * fixed[0] ? 1 : 0;
    restless += outcome.selections > 6 ? 1 : 0;
    ratios.push_back(outcome.total_s / best_s);
    sum += ratios.back(), exact_sum += fixed[0] / best_s, coarsest_sum += fixed.back() / best_s;
  }
  std::ranges::sort(ratios);
  std::cout << needless << " needless, " << missed << " missed, " << restless
            << " with over 6 selections; time " << sum / kRuns << ", p95 " << ratios[kRuns * 95 / 100]
            << ", at most " << ratios.back() << "; always exact " << exact_sum / kRuns << ", always coarsest "
            << coarsest_sum / kRuns << '\n';
  EXPECT_LE(needless, kRuns / 100);
  EXPECT_LE(missed, kRuns / 50);
  EXPECT_LE(restless, kRuns / 100);
  EXPECT_LE(sum / kRuns, 1.03);
  EXPECT_LE(ratios.back(), 1.12);
  EXPECT_GT(exact_sum / kRuns, 2);  // the draws include slow links
}

TEST(AutoChoice, goes_straight_to_the_finest_level_that_suffices) {
  for (const auto& [ratio, level] : {std::pair{0.1, 0U}, {0.7, 1U}, {20.0, 3U}}) {
    const Outcome outcome = train({.transfer_s = [ratio = ratio](int) { return 0.2 * ratio; }});
    EXPECT_EQ(outcome.levels.back(), level);
    EXPECT_EQ(outcome.changes(), level == 3 ? 2 : level);  // two bits follow their audit
    EXPECT_EQ(outcome.notes.size(), level == 3 ? 2U : 1U);
    EXPECT_EQ(outcome.levels[ratio > 1 ? 2 : 8], std::min(level, 2U));
  }
}

TEST(AutoChoice, stays_exact_if_fewer_bytes_do_not_help) {
  EXPECT_EQ(train({.transfer_s = [](int) { return 0.08; }, .last_bucket = 0.05, .buckets = 20}).changes(), 0);
  EXPECT_EQ(train({.transfer_s = [](int) { return 0.002; }, .latency_s = 0.04}).changes(), 0);
  EXPECT_EQ(train({.transfer_s = [](int) { return 0.05; }, .encode_s = 0.05, .buckets = 1}).changes(), 0);
}

TEST(AutoChoice, does_not_take_the_jitter_of_a_long_latency_for_a_slow_link) {
  for (std::uint64_t seed = 0; seed < 100; ++seed) {
    Job job{.compute_s = 0.5, .latency_s = 0.16, .jitter_s = 0.02, .buckets = 1, .seed = seed};
    job.transfer_s = [](int) { return 1e-4; };
    EXPECT_LT(kSteps - std::ranges::count(train(job).levels, 0), 1) << seed;
  }
}

TEST(AutoChoice, does_not_take_further_rounds_of_a_large_all_reduce_for_a_slow_link) {
  for (const int rounds : {2, 2 * (kRanks - 1)}) {
    for (const double large : {1e-4, 0.01, 0.04, 0.3, 0.6, 0.9}) {
      Job job{.compute_s = 0.2 * rounds, .latency_s = 0.04, .large = large, .rounds = rounds, .buckets = 1};
      job.transfer_s = [](int) { return 1e-4; };
      EXPECT_EQ(train(job).changes(), 0) << rounds << " rounds from " << large;
      job.transfer_s = [](int) { return 1.0; };
      EXPECT_GT(train(job).levels[12], 1U) << rounds << " rounds from " << large;
    }
  }
}

TEST(AutoChoice, probes_stay_cheap_on_a_noisy_link_with_a_token_bucket) {
  Job job{.compute_s = 0.01, .burst_s = 0.02, .buckets = 1};
  job.transfer_s = [](int step) { return step / 16 % 2 == 0 ? 0.15 : 0.3; };
  const Outcome outcome = train(job);
  EXPECT_EQ(outcome.levels[50], 3U);
  EXPECT_LT(outcome.probing_s, 0.04 * outcome.total_s);
}

TEST(AutoChoice, probes_of_short_steps_do_not_delay_those_of_long_ones) {
  for (int jump = 100; jump < 300; ++jump) {
    Job job{.compute_s = 0.005, .latency_s = 0.002, .buckets = 1, .jump_step = jump};
    job.transfer_s = [jump](int step) { return step < jump && step / 16 % 2 == 0 ? 0.05 : 0.008; };
    const std::vector<std::size_t> levels = train(job).levels;
    EXPECT_GT(levels.at(static_cast<std::size_t>(jump)), 0U) << jump;
    EXPECT_EQ(levels.at(static_cast<std::size_t>(jump) + 25), 0U) << jump;
  }
}

TEST(AutoChoice, leaves_a_level_that_costs_more_than_predicted) {
  const Outcome outcome = train({.transfer_s = [](int) { return 0.05; }, .unknown_s = 0.1, .buckets = 1});
  EXPECT_LT(kSteps - std::ranges::count(outcome.levels, 0), 50);
  EXPECT_EQ(outcome.levels.back(), 0U);
}

TEST(AutoChoice, follows_the_link_in_both_directions) {
  const Outcome outcome = train({.transfer_s = [](int step) { return step / 300 == 1 ? 1.5 : 0.03; }});
  EXPECT_EQ(outcome.changes(), 3);
  EXPECT_EQ(outcome.levels[330], 2U);
  EXPECT_EQ(outcome.levels[370], 3U);
  EXPECT_EQ(outcome.levels[630], 0U);
  ASSERT_EQ(outcome.notes.size(), 4U);
  EXPECT_NE(outcome.notes[3].find("ms with int2, and is "), std::string::npos) << outcome.notes[3];
}

TEST(AutoChoice, a_resumed_run_keeps_its_level_only_on_a_slow_link) {
  EXPECT_EQ(train({.transfer_s = [](int) { return 4.0; }}, 3).changes(), 0);
  EXPECT_EQ(train({.transfer_s = [](int) { return 0.01; }}, 3).levels[30], 0U);
}

TEST(AutoChoice, undoes_a_level_that_takes_more_round_trips_and_tries_ever_less_often) {
  const Outcome outcome = train({.compute_s = 0.01,
                                 .transfer_s = [](int) { return 0.085; },
                                 .latency_s = 0.05,
                                 .unknown_s = 0.2,
                                 .buckets = 1});
  EXPECT_EQ(outcome.changes(), 4);
  EXPECT_EQ(outcome.levels[20], 0U);
  EXPECT_NE(outcome.notes.at(0).find("has not helped"), std::string::npos) << outcome.notes[0];
}

TEST(AutoChoice, undoes_a_level_that_gains_nothing) {
  const Outcome outcome = train({.transfer_s = [](int) { return 0.05; }, .unknown_s = 0.042, .buckets = 1});
  EXPECT_LT(kSteps - std::ranges::count(outcome.levels, 0), 50);
}

TEST(AutoChoice, undoes_a_level_that_shortens_the_wait_but_lengthens_the_step) {
  Job job{.transfer_s = [](int) { return 0.05; }, .buckets = 1};
  EXPECT_GT(train(job).levels.back(), 0U);
  job.unseen_s = 0.06;
  EXPECT_LE(kSteps - std::ranges::count(train(job).levels, 0), 4 * (kFillSteps + 5));  // two trials
}

TEST(AutoChoice, reviews_a_level_whose_cost_a_slow_start_has_hidden) {
  Job job{.transfer_s = [](int) { return 0.15; }, .buckets = 1, .unseen_s = 0.2};
  job.slowdown = [](int step) { return step < 8 ? 3.0 : 1.0; };
  const Outcome outcome = train(job);
  EXPECT_GT(outcome.levels[100], 0U);
  EXPECT_EQ(outcome.levels[400], 0U);
  job.unseen_s = 0;
  EXPECT_LT(std::ranges::count(train(job).levels, 0), 25);
}

TEST(AutoChoice, keeps_a_good_level_although_the_machine_slows_down_at_the_change) {
  Job job{.transfer_s = [](int) { return 0.1; }, .buckets = 1};
  job.slowdown = [](int step) { return step < 8 ? 1.0 : 2.0; };
  const Outcome outcome = train(job);
  EXPECT_LT(std::ranges::count(outcome.levels, 0), 25);
  for (const std::string& note : outcome.notes) EXPECT_FALSE(note.contains("has not helped")) << note;
}

/// The transfers take a core from the computation, so the waits alone make `none` look good enough.
TEST(AutoChoice, bursts_of_another_program_rarely_undo_a_good_level) {
  constexpr int kRuns = 200;
  int good = 0;
  for (std::uint64_t seed = 0; seed < kRuns; ++seed) {
    std::mt19937_64 random(seed);
    std::vector<double> factors;
    for (bool is_busy = seed % 2 == 0; std::ssize(factors) < kSteps; is_busy = !is_busy)
      factors.insert(factors.end(), 1 + random() % 6, is_busy ? 1.5 : 1.0);
    Job job{.transfer_s = [](int) { return 0.17; }, .encode_s = 0.01, .unseen_link = 0.3, .seed = seed};
    job.slowdown = [&](int step) { return factors.at(static_cast<std::size_t>(step)); };
    good += std::ranges::count(train(job).levels, 0) < kSteps / 10 ? 1 : 0;
  }
  std::cout << good << " of " << kRuns << " keep a level\n";
  EXPECT_GE(good, kRuns * 9 / 10);
}

TEST(AutoChoice, ends_a_rest_if_the_link_becomes_much_slower) {
  const auto transfer_s = [](int step) { return step < 100 ? 0.05 : 2.0; };
  EXPECT_GT(train({.transfer_s = transfer_s, .unknown_s = 0.1, .buckets = 1}).levels[130], 0U);
}

/// The probes of a link whose burst exceeds them see no limit at all.
TEST(AutoChoice, undoes_a_return_to_none_that_a_misleading_probe_has_caused) {
  Job job{.compute_s = 0.004, .transfer_s = [](int) { return 0.05; }, .buckets = 1};
  job.probe_error = [](int step) { return step < 50 ? 1 : 0.001; };
  const Outcome outcome = train(job);
  EXPECT_LT(std::ranges::count(outcome.levels, 0), kSteps / 40);
  EXPECT_EQ(outcome.levels.back(), 3U);
}

TEST(AutoChoice, single_slow_steps_are_no_reason_to_compress) {
  for (std::uint64_t seed = 0; seed < 50; ++seed) {
    Job job{.transfer_s = [](int) { return 0.03; }, .last_bucket = 0.05, .wait_noise_s = 0.04, .seed = seed};
    EXPECT_LT(kSteps - std::ranges::count(train(job).levels, 0), 100) << seed;
  }
}

TEST(AutoChoice, joins_parts_until_they_last_several_round_trips) {
  const auto parts = [](double latency_s, double transfer_s) {
    return train({.transfer_s = [=](int) { return transfer_s; }, .latency_s = latency_s}).parts;
  };
  EXPECT_EQ(parts(0.025, 2), 1);
  EXPECT_GT(parts(0.025, 200), 5);
  EXPECT_LT(parts(0.025, 200), 75);
  EXPECT_GT(parts(5e-5, 0.2), 100);  // the backward pass hides that many
}

TEST(AutoChoice, forgets_how_much_the_earlier_steps_have_hidden) {
  Job job{.compute_s = 0.002, .transfer_s = [](int) { return 0.05; }, .last_bucket = 0.01, .jump_step = 500};
  EXPECT_EQ(train(job).levels[570], 0U);
}

TEST(AutoChoice, says_why_it_stays_exact) {
  const Outcome outcome = train({.transfer_s = [](int) { return 0.002; }, .latency_s = 0.04});
  EXPECT_NE(outcome.notes.at(0).find("would not shorten the step"), std::string::npos) << outcome.notes[0];
  EXPECT_EQ(train({.transfer_s = [](int) { return 0.002; }}).probing_s, 0);
}

}  // namespace
}  // namespace lockstep::comm::auto_choice_test
