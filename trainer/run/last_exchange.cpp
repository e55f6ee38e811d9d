#include "trainer/run/last_exchange.h"

#include <algorithm>
#include <utility>

namespace lockstep::trainer {

namespace {

/// A parameter and two moments, at the speed of a copy from a GPU into pageable memory.
constexpr double kCopyPerParameter_s = 12 / 4e9;
/// The largest fractions of the run time for copies, and for the steps that a failure repeats.
constexpr double kCopyShare = 0.02, kRepeatShare = 0.05;
/// No restart is faster, so steps of this duration may always be repeated.
constexpr double kRestart_s = 2;

}  // namespace

LastExchange::LastExchange(std::int64_t period, std::int64_t parameters, std::function<double()> now_s)
    : period_(period),
      estimated_copy_s_(kCopyPerParameter_s * static_cast<double>(parameters)),
      now_s_(std::move(now_s)) {}

void LastExchange::after_step(double seconds) {
  run_s_ += seconds;
  period_s_ += seconds;
  repeat_s_ += seconds;
}

void LastExchange::keep(const std::function<Checkpoint(StateMap::Entries spare)>& gather) {
  std::optional<Checkpoint> old = std::exchange(copy_, std::nullopt);
  // The first copy is not typical, because it fills new pages.
  if ((copies_ < 2 ? estimated_copy_s_ : fastest_copy_s_) > kCopyShare * std::exchange(period_s_, 0)) return;
  const double start_s = now_s_();
  copy_ = gather(old ? std::move(old->shared.entries) : StateMap::Entries());
  fastest_copy_s_ = std::min(fastest_copy_s_, now_s_() - start_s);
  ++copies_;
  repeat_s_ = 0;
}

void LastExchange::discard() {
  copy_.reset();
  repeat_s_ = 0;
}

bool LastExchange::is_worth_returning(std::int64_t step, std::int64_t done) const {
  return period_ > 1 && step > 0 && done - step <= period_ &&
         repeat_s_ <= std::max(kRestart_s, kRepeatShare * run_s_);
}

}  // namespace lockstep::trainer
