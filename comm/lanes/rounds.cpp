#include "comm/lanes/rounds.h"

#include <algorithm>
#include <utility>

namespace lockstep::comm {
namespace {

/// The gap between two attempts doubles up to this many calls.
constexpr std::int64_t kMostAttemptGap = 64;
/// The gap is at least the calls so far over this, so that attempts stay rare in a lane that never recurs.
constexpr std::int64_t kAttemptGapDivisor = 64;

}  // namespace

void Rounds::count(std::int64_t step) {
  if (steps_ == 0 || step != step_) {
    ++steps_;
    step_ = step;
    last_calls_ = std::exchange(current_calls_, 0);
  }
  ++current_calls_;
}

RoundDuty Rounds::duty(std::int64_t call) {
  if (call < due_) return RoundDuty::none;
  if (period_ == 0) return RoundDuty::attempt;
  if (call != first_awake_) return RoundDuty::end;
  due_ += period_;
  return RoundDuty::wake;
}

Recurrence Rounds::own() const {
  return {
      .recurs = steps_ < kRecurringSteps ? 0 : 1, .last_calls = last_calls_, .current_calls = current_calls_};
}

/// The rounds begin with the first call of a step. No call is then in flight at their ends. The first attempt
/// in the second step aims the next one at the beginning of the third.
void Rounds::attempt(std::int64_t call, const Recurrence& total, int members) {
  if (total.recurs < members) {
    if (total.last_calls > 0 && !std::exchange(has_aimed_, true))
      due_ += std::max<std::int64_t>((total.last_calls - total.current_calls) / members, 0) + 1;
    else
      due_ += std::max(std::min(call, kMostAttemptGap), call / kAttemptGapDivisor);
    return;
  }
  period_ = total.last_calls / members;
  const std::int64_t into_step = (total.current_calls / members - 1) % period_;
  due_ = first_awake_ = call + (period_ - into_step) % period_;
}

void Rounds::end_round(std::int64_t skipped) {
  due_ += period_ * std::max<std::int64_t>(skipped, 1);
  if (skipped > 0) first_awake_ = due_;
}

void Rounds::scale(std::int64_t factor, std::int64_t divisor) {
  period_ = (period_ * factor + divisor - 1) / divisor;
}

std::int64_t Rounds::rounds_to_skip(bool is_idle) {
  idle_rounds_ = is_idle ? idle_rounds_ % kTimedRounds + 1 : 0;
  return idle_rounds_ == kTimedRounds ? kSkippedRounds : 0;
}

}  // namespace lockstep::comm
