// AutoChoice on simulated trainings. The simulation sends each bucket through a queue, and shares no formula
// with the prediction. Its audit holds a part of the tensors at a finer level, and changes its mind.
#include "comm/compress/auto_choice.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <iostream>
#include <random>

namespace lockstep::comm::auto_choice_test {
namespace {

constexpr std::array kShares{1.0, 0.252, 0.127, 0.065};
constexpr int kSteps = 1000, kRanks = 4;
/// After leaving `none`, the first steps send 16 bits, and the audit needs further ones to allow two bits.
constexpr int kFillSteps = 8, kProbation = kFillSteps + 18;
constexpr std::size_t kFilling = kShares.size();

struct Job {
  double compute_s = 0.2;
  std::function<double(int)> transfer_s = [](int) { return 0.2; };  ///< of all uncompressed buckets
  double latency_s = 5e-5, encode_s = 0;
  double burst_s = 0;   ///< the transfer that a full token bucket hides
  double jitter_s = 0;  ///< the most by which a probe's transfer is delayed
  double large = 0;     ///< the share of the bytes from which an all-reduce takes `rounds` latencies
  int rounds = 1;
  double unknown_s = 0;  ///< a cost of compressing of which AutoChoice is not told
  double backward = 0.65, last_bucket = 0.2;
  int buckets = 5;
  double variation = 0, straggling = 0, growth = 0;
  int slow_steps = 0;
  int jump_step = kSteps;  ///< from which on the computation takes 100 times as long
  std::function<double(int)> held = [](int) { return 0.0; };  ///< the share that the audit keeps at 4 bits
  std::function<double(int)> probe_error = [](int) { return 1.0; };  ///< multiplies a probe's transfers
  double wait_noise_s = 0;  ///< a busy machine adds up to this to every fourth wait
  double unseen_s = 0;      ///< a cost of compressing that slows the computation, and is no wait
  double unseen_link = 0;   ///< likewise, the computation loses this share of the time on the link
  std::function<double(int)> slowdown = [](int) { return 1.0; };  ///< of the computation, by other programs
  std::uint64_t seed = 1;
};

struct Outcome {
  double total_s = 0, probing_s = 0;
  int parts = 0;
  int selections = 0;  ///< the changes and the returns, without the turns within a trial
  std::vector<std::size_t> levels;
  std::vector<std::string> notes;
  [[nodiscard]] int changes() const {
    int count = 0;
    for (std::size_t i = 1; i < levels.size(); ++i) count += levels[i] != levels[i - 1] ? 1 : 0;
    return count;
  }
};

class Training {
 public:
  explicit Training(const Job& job) : job_(job), random_(job.seed), noise_(job.seed + 1) {}

  /// Of the bytes. `age` counts the steps since the exchange has left `none`.
  [[nodiscard]] double share(int number, std::size_t level, int age) const {
    const double held = age < kProbation ? 1 : job_.held(number);
    if (level == kFilling) return 0.5;
    return level == 3 ? held * kShares[2] + (1 - held) * kShares[3] : kShares.at(level);
  }
  [[nodiscard]] std::vector<LevelCost> levels(int number, int age) const {
    std::vector<LevelCost> costs;
    for (std::size_t level = 0; level < kShares.size(); ++level)
      costs.push_back({share(number, level, age), encode_s(level)});
    return costs;
  }

  /// The times of the slowest rank, which waits least.
  StepTime step(int number, std::size_t level, int age) {
    if (level > 0 && age < kFillSteps) level = kFilling;
    double compute_s = 0;
    for (int rank = 0; rank < kRanks; ++rank)
      compute_s = std::max(compute_s, 1 + job_.straggling * uniform(random_) * uniform(random_));
    compute_s *= job_.compute_s * (1 + job_.variation * (2 * uniform(random_) - 1));
    compute_s *= (1 + job_.growth * number / kSteps) * (number < job_.jump_step ? 1 : 100);
    compute_s *= job_.slowdown(number);
    const double backward_s = job_.backward * compute_s;
    const double bytes_s =
        job_.transfer_s(number) * share(number, level, age) * (0.9 + 0.2 * uniform(random_));
    const double link_s = std::max(bytes_s - std::min(job_.burst_s, compute_s - backward_s), 0.0);
    const double last = job_.buckets == 1 ? 1 : job_.last_bucket;
    double done_s = 0;
    for (int bucket = 1; bucket <= job_.buckets; ++bucket) {
      const double share = bucket == job_.buckets ? last : (1 - last) / (job_.buckets - 1);
      done_s = std::max(done_s, backward_s * bucket / job_.buckets) + share * link_s + latency_s(share);
    }
    if (uniform(noise_) < 0.25) done_s += job_.wait_noise_s * uniform(noise_);
    const double wait_s = done_s - backward_s + (level > 0 ? job_.unknown_s : 0) + last * encode_s(level);
    const double pause_s = (number < job_.slow_steps ? 10 : 0) + (number % 200 == 199 ? 20 : 0);
    compute_s += (level > 0 ? job_.unseen_s : 0) + job_.unseen_link * bytes_s;
    return {compute_s + pause_s * job_.compute_s + wait_s + (1 - last) * encode_s(level), wait_s,
            backward_s * (1 - 1.0 / job_.buckets), last};
  }

  LinkProbe probe(int number, double share) {
    const auto noisy = [&](double seconds) { return seconds * (0.9 + 0.25 * uniform(noise_)); };
    double burst_s = job_.burst_s;
    const auto timed_s = [&](double part) {
      const double needed_s = part * job_.transfer_s(number) * job_.probe_error(number);
      const double transfer_s = std::max(needed_s - burst_s, 0.0);
      burst_s = std::max(burst_s - needed_s, 0.0);
      const double seconds = noisy(latency_s(part) + transfer_s);
      return seconds + job_.jitter_s * uniform(noise_);
    };
    timed_s(share);
    const double one_s = noisy(job_.latency_s), bulk_s = timed_s(share);
    return {one_s, bulk_s, std::min(timed_s(share / 2), timed_s(share / 2)), share, share >= 1, kRanks};
  }

 private:
  static double uniform(std::mt19937_64& random) { return static_cast<double>(random() >> 11) * 0x1p-53; }
  [[nodiscard]] double latency_s(double share) const {
    return job_.latency_s * (share < job_.large ? 1 : job_.rounds);
  }
  [[nodiscard]] double encode_s(std::size_t level) const { return level > 0 ? job_.encode_s : 0; }

  const Job& job_;
  std::mt19937_64 random_, noise_;
};

/// As in a script, the first two steps are exact.
double fixed_total_s(const Job& job, std::size_t level) {
  Training training(job);
  double total_s = 0;
  for (int step = 0; step < kSteps; ++step)
    total_s += training.step(step, step < 2 ? 0 : level, step - 2).step_s;
  return total_s;
}

Outcome train(const Job& job, std::size_t first_level = 0) {
  Training training(job);
  AutoChoice choice(first_level);
  AutoDecision decision{.level = first_level};
  Outcome outcome;
  std::vector<LinkProbe> probes;
  int age = 0, audited = first_level > 0 ? kProbation : 0;
  for (int step = 0, due = 0, at_level = 0; step < kSteps; ++step, ++at_level) {
    const std::size_t level = decision.level;
    const StepTime time = training.step(step, level, age < kFillSteps ? age : std::max(age, audited));
    outcome.total_s += time.step_s;
    outcome.levels.push_back(level);
    if (level == 0 || (age >= kFillSteps && at_level > 0)) choice.add(time);
    age = level > 0 ? age + 1 : 0, audited = std::max(audited, age);
    if (step < due) continue;
    for (const LinkProbe& each : std::exchange(probes, {})) choice.add(each);
    decision = choice.decide(training.levels(step, audited));
    due = step + decision.steps;
    if (decision.level != level) at_level = -1, outcome.parts = decision.parts;
    const bool is_selection = !decision.is_trying || decision.note.contains("has not helped");
    outcome.selections += decision.level != level && is_selection ? 1 : 0;
    if (decision.is_steady && !decision.note.empty()) outcome.notes.push_back(decision.note);
    if (decision.probe_share > 0) {
      probes.push_back(training.probe(step, decision.probe_share));
      outcome.probing_s += 2 * (probes.back().bulk_s + probes.back().half_s) + 3 * probes.back().latency_s;
    }
  }
  outcome.total_s += outcome.probing_s;
  return outcome;
}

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
