// A simulated training under AutoChoice. It sends each bucket through a queue, and shares no formula with the
// prediction. Its audit holds a part of the tensors at a finer level, and changes its mind.
#pragma once

#include <algorithm>
#include <array>
#include <functional>
#include <random>
#include <utility>

#include "comm/compress/auto/auto_choice.h"

namespace lockstep::comm::auto_choice_test {

inline constexpr std::array kShares{1.0, 0.252, 0.127, 0.065};
inline constexpr int kSteps = 1000, kRanks = 4;
/// After leaving `none`, the first steps send 16 bits, and the audit needs further ones to allow two bits.
inline constexpr int kFillSteps = 4, kProbation = kFillSteps + 18;
inline constexpr std::size_t kFilling = kShares.size();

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
    const double one_s = noisy(job_.latency_s), bulk_s = std::min(timed_s(share), timed_s(share));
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
inline double fixed_total_s(const Job& job, std::size_t level) {
  Training training(job);
  double total_s = 0;
  for (int step = 0; step < kSteps; ++step)
    total_s += training.step(step, step < 2 ? 0 : level, step - 2).step_s;
  return total_s;
}

inline Outcome train(const Job& job, std::size_t first_level = 0) {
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
      outcome.probing_s += 3 * probes.back().bulk_s + 2 * probes.back().half_s + 4 * probes.back().latency_s;
    }
  }
  outcome.total_s += outcome.probing_s;
  return outcome;
}

}  // namespace lockstep::comm::auto_choice_test
