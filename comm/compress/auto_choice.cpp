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
/// The first rest. Each further one is twice as long, so that failed trials take a vanishing share of a run.
constexpr std::int64_t kRestSteps = 400;
/// The shortest transfer of a probe exceeds a time slice. All probes take this share of the run.
constexpr double kShortestProbe_s = 0.004, kProbeShare = 0.01;
/// A part of the exchange takes up to three rounds, so it should last several times as long.
constexpr double kLatenciesPerPart = 8, kMostParts = 1 << 20;
/// A probe that transfers for under a quarter of the intended time is repeated with more values. The growth
/// is limited, because it is extrapolated from that unreliable time.
constexpr double kShortProbeShare = 0.25, kMostProbeGrowth = 16;
constexpr double kEpsilon = 1e-9;  ///< keeps divisors positive

/// Returns the median of value() over the `last` steps.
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
/// Returns the time that all uncompressed gradients would take at the probe's bandwidth.
double probed_transfer_s(const LinkProbe& probe) {
  return std::max(probe.bulk_s - probe.latency_s, kEpsilon) / probe.share;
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
  if (std::ssize(steps_) == kHistory) steps_.pop_front();
  steps_.push_back(step);
  ++count_, ++at_level_;
  wait_s_ = median_of(steps_, std::min(at_level_, kWindow), [](const StepTime& each) { return each.wait_s; });
  compute_s_ = median_of(steps_, 2 * kWindow,
                         [](const StepTime& each) { return std::max(each.step_s - each.wait_s, kEpsilon); });
  debt_s_ = std::max(debt_s_ - kProbeShare * step_s(), 0.0);
}

void AutoChoice::add(LinkProbe probe) {
  // A probe sends the bulk and the half twice each, and pays about three more latencies.
  debt_s_ += 2 * probe.bulk_s + 2 * probe.half_s + 3 * probe.latency_s;
  // Above a size threshold, a library switches to an algorithm with more rounds, at most those of a ring. The
  // threshold is in one half of the probe's size range, so the other half gives the bandwidth.
  // The rest of a burst can shorten the bulk, but not the halves after it.
  const double most_latency_s = 2 * probe.ranks * probe.latency_s;
  probe.bulk_s = std::max(probe.bulk_s, 2 * probe.half_s - most_latency_s);
  probe.bulk_s = std::min(probe.bulk_s, 2 * probe.half_s - probe.latency_s);
  probe.latency_s = 2 * probe.half_s - probe.bulk_s;
  probe_ = probe;
  probing_until_ = 0;
  is_probe_short_ =
      !probe.is_largest && probe.bulk_s - probe.latency_s < kShortProbeShare * probe_s(probe, step_s());
  has_new_probe_ = !is_probe_short_;
  if (has_new_probe_) transfer_s_ = probed_transfer_s(probe);
}

/// Returns the time of the uncompressed transfers if they were the only cause of the wait.
double AutoChoice::most_transfer_s(const LevelCost& own) const {
  const auto explained_s = [](const StepTime& each) {
    return std::min(each.wait_s + each.hidden_s, each.wait_s / std::max(each.last_share, kEpsilon));
  };
  return std::max(median_of(steps_, std::min(at_level_, kWindow), explained_s), kEpsilon) / own.share;
}

/// Returns the mean wait for the link at `level`, if the uncompressed gradients need `transfer_s`.
double AutoChoice::link_wait_s(const LevelCost& level, double transfer_s) const {
  const double busy_s = transfer_s * level.share;
  double sum_s = 0;
  for (const StepTime& each : steps_)
    sum_s += level.overlaps ? std::max(busy_s * each.last_share, busy_s - each.hidden_s) : busy_s;
  return sum_s / static_cast<double>(steps_.size());
}

/// Encoding counts as a wait, because it takes time from the backward pass if there is no spare core. The
/// part of the measured wait that the link does not explain remains at a finer level. A coarser one saves at
/// most its bytes.
std::vector<double> AutoChoice::predicted_waits(const std::vector<LevelCost>& levels) const {
  const LevelCost& own = levels[level_];
  const double transfer_s = std::min(transfer_s_, most_transfer_s(own)), own_s = link_wait_s(own, transfer_s);
  const double excess_s = std::max(wait_s_ - own.encode_s - own_s, 0.0);
  std::vector<double> waits;
  for (const LevelCost& level : levels) {
    const double link_s = link_wait_s(level, transfer_s), saved_s = transfer_s * (own.share - level.share);
    const double wait_s = saved_s > 0 ? std::max(link_s, own_s + excess_s - saved_s) : link_s + excess_s;
    waits.push_back(level.encode_s + wait_s);
  }
  return waits;
}

/// Leaves the current level only to save kMargin of a step, or if a finer one suffices at half that margin.
std::size_t AutoChoice::best_level(const std::vector<double>& waits) const {
  const std::size_t usual = finest(waits, compute_s_, kMargin);
  const bool gains = waits[level_] - waits[usual] >= kMargin * step_s();
  return gains || finest(waits, compute_s_, kMargin / 2) < level_ ? usual : level_;
}

/// Returns whether to move to `best`, the best level according to a new probe. Noise can spoil one probe, so
/// for a small gain the previous probe must also have favoured a move.
bool AutoChoice::confirms(std::size_t best, double gain_s) {
  const std::size_t earlier = std::exchange(probed_best_, best);
  if (best == level_) {
    is_refuted_ = is_probe_early_;
    return false;
  }
  if (gain_s >= std::max(kClearGain * step_s(), kClearGain_s)) return true;
  return earlier != level_ && at_level_ >= kFewestSteps;
}

/// A coarser level must have made the step shorter, and a finer one not much longer.
bool AutoChoice::has_failed(const Trial& trial, double cost_s) const {
  return trial.cost_s - cost_s < (trial.level < level_ ? kMargin / 2 : -kMargin) * step_s();
}

AutoDecision AutoChoice::move_to(std::size_t level, const LevelCost& cost, const char* reason) {
  before_ = fmt::format("{:.1f} ms with {}", 1e3 * wait_s_, kAutoLevels.at(level_));
  level_ = probed_best_ = level, at_level_ = 0, has_note_ = true, reason_ = reason;
  return {.level = level_, .note = selection(), .parts = parts(cost)};
}

/// Returns the share of a probe that is due now, or 0. A series begins with the fewest bytes that may
/// suffice. It grows in bounded steps, because a token bucket lets a small probe pass at once.
double AutoChoice::next_probe(const LevelCost& own, bool wants_move) {
  if (count_ < probing_until_ || (level_ == 0 && wait_s_ < kMargin * step_s())) return 0;
  const double duration_s = probe_s(probe_, step_s());
  if (is_probe_short_)
    return std::min(duration_s / probed_transfer_s(probe_), kMostProbeGrowth * probe_.share);
  is_probe_early_ = debt_s_ > 0;
  return is_probe_early_ && (is_refuted_ || !wants_move) ? 0 : duration_s / most_transfer_s(own);
}

/// Returns AutoDecision::parts. Their latencies may also fill the backward pass, which hides them.
int AutoChoice::parts(const LevelCost& level) const {
  if (transfer_s_ == 0) return 0;
  const double busy_s = std::max(transfer_s_ * level.share, steps_.back().hidden_s);
  return static_cast<int>(std::clamp(busy_s / (kLatenciesPerPart * probe_.latency_s), 1.0, kMostParts));
}

/// First it evaluates a finished trial, then it moves if a new probe confirms that, and else it may request a
/// probe. A rest ends early if the steps have become twice as long.
AutoDecision AutoChoice::decide(const std::vector<LevelCost>& levels) {
  if (level_ >= levels.size()) {
    trial_.reset();
    return move_to(levels.size() - 1, levels.back(), "");
  }
  if (at_level_ == 0) return {.level = level_, .note = has_note_ ? selection() : ""};
  const std::vector<double> waits = predicted_waits(levels);
  const Trial own{level_, waits[level_]};
  if (trial_ && at_level_ >= kFewestSteps) {
    const Trial earlier = *std::exchange(trial_, std::nullopt);
    if (earlier.level < levels.size() && has_failed(earlier, own.cost_s)) {
      rest_steps_ = std::max(2 * rest_steps_, kRestSteps);
      trial_ = own, rest_until_ = count_ + rest_steps_, rest_step_s_ = compute_s_ + earlier.cost_s;
      return move_to(earlier.level, levels[earlier.level],
                     ". It returns, because the last change has not helped");
    }
  }
  const bool rests = count_ < rest_until_ && step_s() < 2 * rest_step_s_;
  const std::size_t best = trial_ || rests ? level_ : best_level(waits);
  if (std::exchange(has_new_probe_, false) && confirms(best, own.cost_s - waits[best])) {
    trial_ = own;
    return move_to(best, levels[best], "");
  }
  const double share = std::min(next_probe(levels[level_], best != level_), 1.0);
  if (share > 0) probing_until_ = count_ + kHistory;
  const bool is_steady = at_level_ >= kFewestSteps && count_ >= probing_until_;
  AutoDecision decision{level_,
                        share,
                        is_steady ? int{kWindow} : 1,
                        has_note_ ? selection() : "",
                        is_steady,
                        parts(levels[level_])};
  has_note_ = has_note_ && !is_steady;
  return decision;
}

/// Returns the log's sentence on the current level, with the waits before and after the last move.
std::string AutoChoice::selection() const {
  const std::string start = fmt::format("compress.name=auto selects {}", kAutoLevels.at(level_));
  if (at_level_ == 0) return before_.empty() ? "" : start + ": the wait per step was " + before_ + reason_;
  std::string reason = reason_;
  if (before_.empty() && transfer_s_ > 0)
    reason = fmt::format(
        ". Compressing would not shorten the step: the link needs {:.1f} ms for the bytes, "
        "and its latency is {:.1f} ms",
        1e3 * transfer_s_, 1e3 * probe_.latency_s);
  return fmt::format("{}: the wait per step {}is {:.1f} ms, in addition to {:.1f} ms of other work{}", start,
                     before_.empty() ? "" : "was " + before_ + ", and ", 1e3 * wait_s_, 1e3 * compute_s_,
                     reason);
}

}  // namespace lockstep::comm
