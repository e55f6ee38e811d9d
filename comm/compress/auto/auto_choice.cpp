#include "comm/compress/auto/auto_choice.h"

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
/// A review waits for so many steps, until the start of a run no longer slows them.
constexpr std::int64_t kReviewSteps = 300;
/// Steps that were so many times as long as the present ones belong to another phase of the run.
constexpr double kSlowStartFactor = 4;
/// The shortest transfer of a probe exceeds a time slice. All probes take this share of the run.
constexpr double kShortestProbe_s = 0.004, kProbeShare = 0.01;
/// A part of the exchange takes up to three rounds, so it should last several times as long.
constexpr double kLatenciesPerPart = 8, kMostParts = 1 << 20;
/// A probe that transfers for under this share of the intended time is repeated with more values, because a
/// token bucket may have let much of it pass at once. The growth is limited, because it is extrapolated from
/// that unreliable time.
constexpr double kShortProbeShare = 0.7, kMostProbeGrowth = 4;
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

std::size_t best_level(std::size_t current, const std::vector<double>& waits, double compute_s,
                       double step_s) {
  const std::size_t usual = finest(waits, compute_s, kMargin);
  const bool gains = waits[current] - waits[usual] >= kMargin * step_s;
  const bool has_finer = finest(waits, compute_s, kMargin / 2) < current;
  return gains || has_finer ? usual : current;
}

void AutoChoice::add(const StepTime& step) {
  if (std::ssize(steps_) == kHistory) steps_.pop_front();
  steps_.push_back(step);
  ++count_, ++at_level_;
  wait_s_ = median_of(steps_, std::min(at_level_, kWindow), [](const StepTime& each) { return each.wait_s; });
  compute_s_ = median_of(steps_, whole_steps(2 * kWindow),
                         [](const StepTime& each) { return std::max(each.step_s - each.wait_s, kEpsilon); });
  debt_s_ = std::max(debt_s_ - kProbeShare * step_s(), 0.0);
  // The probes of a slow start are as large as its steps, and short steps would repay them for too long.
  if (kSlowStartFactor * step_s() < probed_work_s_) debt_s_ = 0;
}

void AutoChoice::add(LinkProbe probe) {
  // A probe sends the bulk three times and the half twice, and pays about four more latencies.
  debt_s_ += 3 * probe.bulk_s + 2 * probe.half_s + 4 * probe.latency_s;
  // Above a size threshold, a library switches to an algorithm with more rounds, at most those of a ring. The
  // threshold is in one half of the probe's size range, so the other half gives the bandwidth.
  // The rest of a burst can shorten the bulk, but not the halves after it.
  const double most_latency_s = 2 * probe.ranks * probe.latency_s;
  probe.bulk_s = std::max(probe.bulk_s, 2 * probe.half_s - most_latency_s);
  probe.bulk_s = std::min(probe.bulk_s, 2 * probe.half_s - probe.latency_s);
  probe.latency_s = 2 * probe.half_s - probe.bulk_s;
  probe_ = probe;
  probed_work_s_ = compute_s_;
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

/// Returns how many of the latest steps, up to `most`, show the computation. If none does, one has to serve.
std::int64_t AutoChoice::whole_steps(std::int64_t most) const {
  const auto partial =
      std::find_if(steps_.rbegin(), steps_.rend(), [](const StepTime& each) { return !each.is_whole; });
  return std::clamp<std::int64_t>(partial - steps_.rbegin(), 1, most);
}

/// Returns the times of the latest steps at the current level.
std::vector<double> AutoChoice::latest_block() const {
  std::vector<double> steps_s(static_cast<std::size_t>(whole_steps(std::min(at_level_, kWindow))));
  std::transform(steps_.end() - std::ssize(steps_s), steps_.end(), steps_s.begin(),
                 [](const StepTime& each) { return each.step_s; });
  return steps_s;
}

/// Returns how long those steps take apart from their waits.
double AutoChoice::latest_work_s() const {
  return median_of(steps_, whole_steps(std::min(at_level_, kWindow)),
                   [](const StepTime& each) { return each.step_s - each.wait_s; });
}

/// A coarser level must make the step shorter, and a predicted finer one not much longer.
AutoDecision AutoChoice::begin_trial(std::size_t level, const std::vector<LevelCost>& levels,
                                     bool is_review) {
  const LevelCost& own = levels[level_];
  const double needed_s = (level > level_ || is_review ? kMargin / 2 : kMargin) * (latest_work_s() + wait_s_);
  trial_ = Trial{.earlier = level_,
                 .tried = level,
                 .steps = LevelComparison(level > level_, needed_s),
                 .is_review = is_review,
                 .earlier_cost_s = predicted_waits(levels)[level_],
                 .earlier_work_s = latest_work_s(),
                 .earlier_link_s = std::min(transfer_s_, most_transfer_s(own)) * own.share};
  trial_->steps.add_block(latest_block());
  review_.reset();
  AutoDecision decision = move_to(level, levels[level], "");
  decision.is_trying = is_review;
  return decision;
}

/// Returns whether the work has become shorter since the trial began, which flatters the tried level.
bool AutoChoice::has_sped_up(const Trial& trial) const {
  return trial.earlier_work_s - latest_work_s() > kMargin * step_s();
}

/// Returns the level that has won the trial, or nothing if the other level has to run another block.
std::optional<std::size_t> AutoChoice::winner(const Trial& trial,
                                              const std::vector<LevelCost>& levels) const {
  const auto [finer, coarser] = std::minmax(trial.earlier, trial.tried);
  const double saved_s = trial.earlier_cost_s - trial.tried_cost_s;
  const bool waits_favour_coarser =
      trial.tried == coarser ? saved_s >= kMargin / 2 * step_s() : -saved_s >= kMargin * step_s();
  // However noisy the steps are, a level cannot gain more than the time that it takes off the link.
  const double most_gain_s = transfer_s_ * (levels[finer].share - levels[coarser].share);
  if (!waits_favour_coarser && most_gain_s < kMargin / 2 * step_s()) return finer;
  if (trial.tried == finer && trial.steps.blocks() == 2 && has_sped_up(trial)) return std::nullopt;
  const LevelComparison::Verdict verdict = trial.steps.verdict(waits_favour_coarser);
  if (verdict == LevelComparison::Verdict::open) return std::nullopt;
  return verdict == LevelComparison::Verdict::coarser ? coarser : finer;
}

/// Ends a block of the trial. Returns a move to the level of the next block or to the winner, if one is due.
std::optional<AutoDecision> AutoChoice::continue_trial(Trial trial, const std::vector<LevelCost>& levels) {
  double cost_s = predicted_waits(levels)[level_];
  // As with its steps, a finer level counts with its better block, which ignores a burst of long waits.
  if (trial.tried < trial.earlier && trial.steps.blocks() == 3) cost_s = std::min(cost_s, trial.tried_cost_s);
  (level_ == trial.tried ? trial.tried_cost_s : trial.earlier_cost_s) = cost_s;
  trial.steps.add_block(latest_block());
  const std::optional<std::size_t> won = winner(trial, levels);
  const std::size_t next = won.value_or(level_ == trial.tried ? trial.earlier : trial.tried);
  if (won) note_outcome(trial, *won);
  const bool is_undone = won == trial.earlier && !trial.is_review;
  const char* reason = is_undone ? ". It returns, because the last change has not helped" : "";
  const bool is_news = !trial.is_review || won == trial.tried;
  if (!won) trial_ = std::move(trial);
  std::optional<AutoDecision> decision;
  if (next != level_) decision = move_to(next, levels[next], reason);
  reason_ = reason, has_note_ = is_news;
  if (decision) decision->is_trying = true, decision->note = is_news ? selection() : "";
  return decision;
}

/// Begins a rest if the steps have contradicted the prediction. If a coarser level has won with one block,
/// while the work became shorter by itself, that drift may hide what the level costs, so it plans a review.
/// A step that is shorter than the earlier level's transfers needs none.
void AutoChoice::note_outcome(const Trial& trial, std::size_t winner) {
  if (winner == (trial.is_review ? trial.tried : trial.earlier)) {
    rest_steps_ = std::max(2 * rest_steps_, kRestSteps);
    rest_until_ = count_ + rest_steps_;
    rest_step_s_ = compute_s_ + (winner == trial.tried ? trial.tried_cost_s : trial.earlier_cost_s);
  } else if (winner > trial.earlier && trial.steps.blocks() == 2) {
    if (has_sped_up(trial) && latest_work_s() + wait_s_ > trial.earlier_link_s)
      review_ = Review{.level = trial.earlier, .step = count_ + kReviewSteps};
  }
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

/// First it continues a trial, then it begins one if a new probe confirms a move or a review is due, and else
/// it may request a probe. A rest ends early if the steps have become twice as long.
AutoDecision AutoChoice::decide(const std::vector<LevelCost>& levels) {
  if (trial_ && std::max(trial_->earlier, trial_->tried) >= levels.size()) trial_.reset();
  if (level_ >= levels.size()) {
    review_.reset();
    return move_to(levels.size() - 1, levels.back(), "");
  }
  if (at_level_ == 0) return {.level = level_, .note = has_note_ ? selection() : ""};
  if (trial_ && at_level_ >= kFewestSteps) {
    Trial trial = std::move(*trial_);
    trial_.reset();
    if (std::optional<AutoDecision> move = continue_trial(std::move(trial), levels)) return *move;
  }
  const std::vector<double> waits = predicted_waits(levels);
  const bool rests = count_ < rest_until_ && step_s() < 2 * rest_step_s_;
  const std::size_t best = trial_ || rests ? level_ : best_level(level_, waits, compute_s_, step_s());
  if (std::exchange(has_new_probe_, false) && confirms(best, waits[level_] - waits[best]))
    return begin_trial(best, levels, false);
  if (review_ && count_ >= review_->step) return begin_trial(review_->level, levels, true);
  const double share = std::min(next_probe(levels[level_], best != level_), 1.0);
  if (share > 0) probing_until_ = count_ + kHistory;
  const bool is_steady = at_level_ >= kFewestSteps && count_ >= probing_until_;
  AutoDecision decision{.level = level_,
                        .probe_share = share,
                        .steps = is_steady ? int{kWindow} : 1,
                        .note = has_note_ ? selection() : "",
                        .is_steady = is_steady,
                        .parts = parts(levels[level_])};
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
