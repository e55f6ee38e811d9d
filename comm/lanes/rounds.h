// When the members of a process group decide. A *lane* is the sequence of a group's large calls of one kind.
// All members make these calls in the same order, whereas their steps may differ, so a lane decides only at
// agreed numbers of calls. Once the calls recur on all members, it cuts them into *rounds* of as many calls
// as a step has. Calls are numbered from 1.
#pragma once

#include <cstdint>

namespace lockstep::comm {

/// What a member has seen of the lane. The members add theirs up.
struct Recurrence {
  std::int64_t recurs = 0;         ///< 1 if the calls have occurred in several steps
  std::int64_t last_calls = 0;     ///< in the previous step, if there was one
  std::int64_t current_calls = 0;  ///< in this step so far
};

/// What a member has to do before a call.
enum class RoundDuty {
  none,
  attempt,  ///< add up own() over the members, pass the total to attempt(), and ask again
  wake,     ///< begin the first round, or the first after skipped ones
  end       ///< end a round, and call end_round()
};

/// One member's state. The duties depend only on the calls' numbers and on totals, so all members get the
/// same ones.
class Rounds {
 public:
  /// Counts a call in this member's `step`. Calls before first_awake() may be omitted.
  void count(std::int64_t step);
  [[nodiscard]] RoundDuty duty(std::int64_t call);
  [[nodiscard]] Recurrence own() const;
  void attempt(std::int64_t call, const Recurrence& total, int members);
  /// Begins the next round after `skipped` ones.
  void end_round(std::int64_t skipped);
  /// Returns the rounds to skip after one more round, which `is_idle` if `auto` has settled on no change.
  [[nodiscard]] std::int64_t rounds_to_skip(bool is_idle);
  /// Changes the length of the later rounds, because a step gets more or fewer calls. All members call it
  /// between the same two calls.
  void scale(std::int64_t factor, std::int64_t divisor);

  /// The next call with a duty.
  [[nodiscard]] std::int64_t due() const { return due_; }
  [[nodiscard]] std::int64_t first_awake() const { return first_awake_; }

  /// A lane begins once its calls have occurred in this many steps.
  static constexpr std::int64_t kRecurringSteps = 3;
  /// On a fast link, `auto` times this many rounds, and then leaves the calls alone for much longer.
  static constexpr std::int64_t kTimedRounds = 12, kSkippedRounds = 400;

 private:
  std::int64_t steps_ = 0, step_ = 0;  ///< how many have had calls, and the latest
  std::int64_t last_calls_ = 0, current_calls_ = 0;
  std::int64_t period_ = 0;  ///< the calls of a round, or 0
  std::int64_t due_ = kRecurringSteps, first_awake_ = 0, idle_rounds_ = 0;
  bool has_aimed_ = false;  ///< an attempt has been placed at the expected beginning of a step
};

}  // namespace lockstep::comm
