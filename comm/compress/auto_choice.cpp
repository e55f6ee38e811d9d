#include "comm/compress/auto_choice.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <utility>

namespace lockstep::comm {
namespace {

/// The share of a step that a level may wait, and that a coarser level must save. The way back needs half of
/// it, so that noise does not move the level to and fro.
constexpr double kMargin = 0.05;
/// A gain of this share and time is no noise, and further steps would be an expensive confirmation.
constexpr double kClearGain = 0.25, kClearGain_s = 0.02;
/// A median of five steps ignores a pause, such as an evaluation.
constexpr std::int64_t kFewestSteps = 5, kWindow = 8, kHistory = 32;
constexpr std::int64_t kRestSteps = 400;
/// The shortest transfer of a probe exceeds a time slice. All probes take this share of the run.
constexpr double kShortestProbe_s = 0.004, kProbeShare = 0.004;
/// Noise and a token bucket cause further probes. These get this share of the run, and a few steps on credit.
constexpr double kMostProbeShare = 0.02, kProbeCredit = 4;
/// A measured excess holds for so many steps, and only under like conditions.
constexpr double kExcessSteps = 1000;

bool are_alike(double one, double other) { return one < 2 * other && other < 2 * one; }

template <class Value>
double median_of(const std::deque<StepTime>& steps, std::int64_t last, Value value) {
  std::vector<double> values(static_cast<std::size_t>(std::min(last, std::ssize(steps))));
  std::transform(steps.end() - std::ssize(values), steps.end(), values.begin(), value);
  std::ranges::sort(values);
  return values[(values.size() - 1) / 2];
}

/// Returns how long a probe should transfer. A shorter one would scale up the jitter of the latency.
double probe_s(const LinkProbe& last, double step_s) {
  return std::max({kMargin * step_s, kShortestProbe_s, 2 * last.latency_s});
}
double cost_s(const LinkProbe& probe) { return 2 * probe.bulk_s + 5 * probe.latency_s; }
double probed_transfer_s(const LinkProbe& probe) {
  return std::max(probe.bulk_s - probe.latency_s, 1e-9) / probe.share;
}
bool is_long_enough(const LinkProbe& probe, double step_s) {
  return probe.is_largest || probe.bulk_s - probe.latency_s >= probe_s(probe, step_s) / 4;
}

/// Returns the finest level that waits for less than `share` of its step, or is about the fastest.
std::size_t finest(const std::vector<double>& waits, double compute_s, double share) {
  const double enough_s =
      std::max(compute_s / (1 - share), (compute_s + std::ranges::min(waits)) / (1 - kMargin / 2));
  const auto suffices = [&](double wait_s) { return compute_s + wait_s <= enough_s; };
  return static_cast<std::size_t>(std::ranges::find_if(waits, suffices) - waits.begin());
}

}  // namespace

void AutoChoice::add(const StepTime& step) {
  if (++count_ == 2 || std::ssize(steps_) == kHistory) steps_.pop_front();
  steps_.push_back(step);
  ++at_level_;
  if (debt_ == 0) return;
  // The allowance is a share of the time, so steps that have grown since the last probe repay more.
  const double growth = std::max(step.step_s / (compute_at_probe_s_ + wait_at_probe_s_), 1.0);
  debt_ = std::max(debt_ - kMostProbeShare * growth, 0.0);
}

void AutoChoice::add(LinkProbe probe) {
  // Above a size threshold, a library switches to an algorithm with more rounds, at most those of a ring. The
  // threshold is in one half of the probe's size range, so the other half gives the bandwidth.
  probe.bulk_s = std::min(probe.bulk_s, probe.half_s + std::max(probe.half_s - probe.latency_s, 0.0));
  probe.latency_s =
      std::clamp(2 * probe.half_s - probe.bulk_s, probe.latency_s, 2 * probe.ranks * probe.latency_s);
  probe_ = std::move(probe);
  probed_at_ = count_;
  probing_until_ = 0;
  has_new_probe_ = true;
}

/// Returns the time of the uncompressed transfers if they were the only cause of the wait.
double AutoChoice::most_transfer_s() const {
  const double share = level_ < probe_.levels.size() ? probe_.levels[level_].share : 1;
  const auto explained_s = [](const StepTime& each) {
    return std::min(each.wait_s + each.hidden_s, each.wait_s / std::max(each.last_share, 1e-9));
  };
  return std::max(median_of(steps_, std::min(at_level_, kWindow), explained_s), 1e-9) / share;
}

double AutoChoice::link_wait_s(const LevelCost& level, double transfer_s) const {
  const double busy_s = transfer_s * level.share;
  double sum_s = 0;
  for (const StepTime& each : steps_)
    sum_s += level.overlaps ? std::max(busy_s * each.last_share, busy_s - each.hidden_s) : busy_s;
  return sum_s / static_cast<double>(steps_.size());
}

/// Encoding counts as a wait, because it takes time from the backward pass if there is no spare core. A level
/// without a measurement gets an optimistic prediction, which its first steps then correct.
std::vector<double> AutoChoice::predicted_waits() {
  const double transfer_s = std::min(probed_transfer_s(probe_), most_transfer_s());
  const LevelCost& own = probe_.levels[level_];
  const double own_s = link_wait_s(own, transfer_s), ratio = transfer_s / compute_s_;
  const double excess_s = std::max(wait_s_ - own.encode_s - own_s, 0.0);
  excess_.at(level_) = {excess_s, ratio, count_};
  std::vector<double> waits;
  for (const LevelCost& level : probe_.levels) {
    const Excess& known = excess_.at(waits.size());
    const bool holds = static_cast<double>(count_ - known.step) < kExcessSteps &&
                       are_alike(ratio, known.transfer_per_compute);
    const double link_s = link_wait_s(level, transfer_s), saved_s = transfer_s * (own.share - level.share);
    double wait_s = link_s + (holds ? known.seconds : saved_s > 0 ? 0 : excess_s);
    if (saved_s >= 0) wait_s = std::max(wait_s, own_s + excess_s - saved_s);  // it saves only its bytes
    waits.push_back(level.encode_s + wait_s);
  }
  return waits;
}

/// Sets wanted_ from a new probe, and returns whether it is certain.
bool AutoChoice::changes_level() {
  const std::size_t earlier = std::exchange(wanted_, std::min(level_, probe_.levels.size() - 1));
  if (wanted_ < level_) return true;
  const std::vector<double> waits = predicted_waits();
  const std::size_t usual = finest(waits, compute_s_, kMargin),
                    strict = finest(waits, compute_s_, kMargin / 2);
  const double step_s = compute_s_ + waits[level_];
  const auto gains = [&](std::size_t level) { return waits[level_] - waits[level] >= kMargin * step_s; };
  if (strict < level_ || gains(usual)) {
    wanted_ = usual;
  } else if (gains(strict)) {
    wanted_ = strict;
  }
  if (waits[level_] - waits[wanted_] >= std::max(kClearGain * step_s, kClearGain_s)) return true;
  // Under like conditions, only a gain justifies an early return to a level.
  const Excess& left = excess_.at(wanted_);
  if (!gains(wanted_) && count_ - left.step < kRestSteps &&
      are_alike(left.transfer_per_compute, excess_.at(level_).transfer_per_compute))
    wanted_ = level_;
  const bool agrees = earlier != level_ && (earlier > level_) == (wanted_ > level_);
  return wanted_ != level_ && agrees && at_level_ >= kFewestSteps;
}

/// Returns the share of a probe that is due now, or 0.
double AutoChoice::next_probe() const {
  const double step_s = compute_s_ + wait_s_, duration_s = probe_s(probe_, step_s);
  if (count_ < probing_until_ || debt_ > kProbeCredit || (level_ == 0 && wait_s_ < kMargin * step_s))
    return 0;
  const double change_s = wait_s_ - wait_at_probe_s_;
  const bool has_jumped =
      std::abs(change_s) > std::max(kMargin * step_s, std::min(wait_s_, wait_at_probe_s_) / 2);
  if (probe_.levels.empty() || (has_jumped && change_s > 0)) return duration_s / most_transfer_s();
  const auto age = static_cast<double>(count_ - probed_at_);
  const bool is_due = has_jumped || !are_alike(compute_s_, compute_at_probe_s_) ||
                      !is_long_enough(probe_, step_s) || (wanted_ != level_ && age >= 2) ||
                      cost_s(probe_) <= kProbeShare * age * step_s;
  // A token bucket lets a small probe pass at once, so the size must not swing around that of the bucket.
  const double most = sufficient_share_ > probe_.share ? sufficient_share_ : 1;
  const double share = std::max(duration_s / probed_transfer_s(probe_), probe_.share / 4);
  return is_due ? std::min({share, 16 * probe_.share, most}) : 0;
}

AutoDecision AutoChoice::decide() {
  if (at_level_ == 0) return {.level = level_, .note = has_note_ ? selection() : ""};
  wait_s_ = median_of(steps_, std::min(at_level_, kWindow), [](const StepTime& each) { return each.wait_s; });
  compute_s_ = median_of(steps_, 2 * kWindow,
                         [](const StepTime& each) { return std::max(each.step_s - each.wait_s, 1e-9); });
  if (std::exchange(has_new_probe_, false)) {
    wait_at_probe_s_ = wait_s_, compute_at_probe_s_ = compute_s_;
    debt_ += cost_s(probe_) / (compute_s_ + wait_s_);
    const bool is_valid = is_long_enough(probe_, compute_s_ + wait_s_);
    if (is_valid) sufficient_share_ = probe_.share;
    if (is_valid && changes_level()) {
      before_ = fmt::format("{:.1f} ms with {}", 1e3 * wait_s_, kAutoLevels.at(level_));
      level_ = wanted_, at_level_ = 0, has_note_ = true;
      return {.level = level_, .note = selection()};
    }
  }
  const double share = std::min(next_probe(), 1.0);
  if (level_ == 0 && wait_s_ < kMargin * (compute_s_ + wait_s_)) wanted_ = 0;
  if (share > 0) probing_until_ = count_ + kHistory;
  const bool is_steady = at_level_ >= kFewestSteps && count_ >= probing_until_ && wanted_ == level_;
  AutoDecision decision{level_, share, is_steady ? int{kWindow} : 1, has_note_ ? selection() : "", is_steady};
  has_note_ = has_note_ && !is_steady;
  return decision;
}

std::string AutoChoice::selection() const {
  const std::string start = fmt::format("compress.name=auto selects {}", kAutoLevels.at(level_));
  if (at_level_ == 0) return before_.empty() ? "" : start + ": the wait per step was " + before_;
  return fmt::format("{}: the wait per step {}is {:.1f} ms, in addition to {:.1f} ms of other work", start,
                     before_.empty() ? "" : "was " + before_ + ", and ", 1e3 * wait_s_, 1e3 * compute_s_);
}

}  // namespace lockstep::comm
