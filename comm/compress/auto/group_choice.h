// How the ranks of one exchange take the decisions of auto_choice.h together. All of them time their steps.
// A decision needs two all-reduces of floats: the first gathers the times, and the second carries what the
// first rank has decided, because only its measurements of the encoding count. From the first move or steady
// decision on, steps pass during each all-reduce, so that the link's latency costs nothing.
//
// Exchanges over the same ranks, such as those of gradients and of weights, share their probes of the link.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "comm/compress/auto/auto_choice.h"

namespace lockstep::comm {

/// What all ranks know of a step.
struct StepFacts {
  bool is_typical = true;  ///< of its level
  bool is_whole = true;
  double bytes = 0;        ///< that an exact step all-reduces
  double probe_share = 0;  ///< of the probe that precedes it, if any
  bool is_largest_probe = false;
};

/// What one rank has timed in a step. It fills only the times of these two structures.
struct OwnTimes {
  std::optional<StepTime> step;
  std::optional<LinkProbe> probe;
};

/// What the first rank's exchanges know of one link. They use it one at a time.
struct SharedProbes {
  LinkProbe latest;
  double bytes = 0;        ///< of its bulk
  std::int64_t count = 0;  ///< of all probes so far
  bool is_probing = false;
};

/// What the first rank tells the others.
struct Announcement {
  std::size_t level = 0;
  double probe_share = 0;
  int steps = 1;  ///< until the next decision
  bool is_steady = false;
};

/// What a rank has to do now. It sums the result of report() or announce() over the ranks, in place, and
/// waits for that sum before its next duty.
enum class ChoiceDuty {
  none,
  report,
  decide,  ///< call digest(); unless that stops, call decide() on the first rank, and announce() on all
  apply
};

/// One rank's state. All ranks get the same duties and levels. It does not communicate or block.
class GroupChoice {
 public:
  /// After `delay` steps, an all-reduce has almost always arrived.
  GroupChoice(int rank, int ranks, int delay) : rank_(rank), ranks_(ranks), delay_(delay) {}

  /// Shares the probes of a link with the other exchanges that have it.
  void use_link(std::shared_ptr<SharedProbes> link);

  void end_step(const StepFacts& facts);
  [[nodiscard]] ChoiceDuty duty() const { return waiting_ > 0 ? ChoiceDuty::none : duty_; }

  /// Takes the times of the oldest steps that no digest() has used. With `is_off`, all ranks will stop.
  [[nodiscard]] std::span<float> report(std::span<const OwnTimes> times, bool is_off);
  /// Returns how many of those steps it has used, or nothing if the choice has stopped at level 0.
  [[nodiscard]] std::optional<std::size_t> digest();
  /// Only on the first rank. See AutoChoice::decide().
  [[nodiscard]] Announcement decide(const std::vector<LevelCost>& levels);
  /// Only the first rank's argument counts.
  [[nodiscard]] std::span<float> announce(const Announcement& decided);
  /// Returns the share of a probe that all ranks must now time, or 0.
  [[nodiscard]] double apply();

  /// Takes a level that was selected elsewhere, and voids a decision in flight. All ranks must call it at the
  /// same step.
  void follow(std::size_t level);
  /// Makes the latest change one of the notes, with what is known about it.
  void flush();
  /// Returns the sentences that are due for the log. Only the first rank has any.
  [[nodiscard]] std::vector<std::string> take_notes() { return std::exchange(notes_, {}); }

  [[nodiscard]] std::size_t level() const { return level_; }
  [[nodiscard]] int parts() const { return parts_; }  ///< see AutoDecision
  /// Returns whether the first selection has been measured.
  [[nodiscard]] bool is_settled() const { return is_settled_; }
  /// Returns whether decide() needs the costs of the levels other than 0.
  [[nodiscard]] bool needs_costs() const { return link_->count > 0 || level_ > 0; }

 private:
  struct EndedStep {
    StepFacts facts;
    std::size_t level = 0;
  };

  [[nodiscard]] std::span<float> row(int rank, std::size_t index);
  [[nodiscard]] std::span<float> sum_until(ChoiceDuty next);
  void add_times(const EndedStep& step, std::size_t index);
  bool borrow_probe();
  [[nodiscard]] AutoDecision decide_with_shared_probes(const std::vector<LevelCost>& levels);

  int rank_, ranks_, delay_;
  std::shared_ptr<SharedProbes> link_ = std::make_shared<SharedProbes>();
  std::size_t level_ = 0;
  int parts_ = 0;
  bool is_settled_ = false, has_moved_ = false;

  // The schedule.
  std::int64_t steps_ = 0, due_ = 1;
  ChoiceDuty duty_ = ChoiceDuty::none;
  int waiting_ = 0;  ///< the steps until `duty_`
  bool is_overruled_ = false;
  std::deque<EndedStep> ended_;
  std::vector<float> sums_;

  // The first rank.
  std::optional<AutoChoice> choice_;
  double bytes_ = 0;               ///< of the latest step
  std::int64_t known_probes_ = 0;  ///< of the link, which it has used or no longer wants
  bool awaits_probe_ = false;      ///< of another exchange
  int decided_parts_ = 0;
  bool has_changed_ = false;
  std::string note_;  ///< on the latest change, until its effect is known
  std::vector<std::string> notes_;
};

}  // namespace lockstep::comm
