#include "trainer/run/straggler.h"

#include <algorithm>
#include <chrono>
#include <thread>

#include "core/random.h"

namespace lockstep::trainer {

namespace {

constexpr std::int64_t kByTurns = -2;  // of debug.straggler_rank

double factor_of(const Options& debug, int rank) {
  const std::int64_t slow = debug.integer("straggler_rank");
  return slow == rank || slow == kByTurns ? debug.real("straggler_factor") : 1;
}

}  // namespace

Straggler::Straggler(const Options& debug, int rank, int ranks)
    : rank_(rank),
      by_turns_(debug.integer("straggler_rank") == kByTurns ? ranks : 0),
      factor_(factor_of(debug, rank)),
      jitter_(debug.real("straggler_jitter")),
      device_s_(debug.real("step_ms") / 1e3) {}

bool Straggler::slow_in(std::int64_t step) const {
  if (by_turns_ == 0) return factor_ != 1;
  const RandomSource random(0, "slow rank", static_cast<std::uint64_t>(step));
  return static_cast<int>(random.uniform(0) * static_cast<float>(by_turns_)) == rank_;
}

void Straggler::delay(std::int64_t step, Stream& compute) {
  if (factor_ == 1 && device_s_ == 0) return;
  double seconds = device_s_;
  if (slow_in(step)) {
    const RandomSource random(0, "straggler", static_cast<std::uint64_t>(step));
    seconds += sleep_s() * (1 + jitter_ * (2 * static_cast<double>(random.uniform(0)) - 1));
  }
  slept_[step] = seconds;
  compute.host([seconds] { std::this_thread::sleep_for(std::chrono::duration<double>(seconds)); });
}

void Straggler::took(std::int64_t step, double seconds, double waited_s) {
  const auto slept = slept_.find(step);
  if (slept == slept_.end()) return;
  const double own = std::max(0.0, seconds - waited_s - slept->second);
  slept_.erase(slept);
  own_s_ = own_s_ == 0 ? own : std::min(own_s_, own);
}

}  // namespace lockstep::trainer
