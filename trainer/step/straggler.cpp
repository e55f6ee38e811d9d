#include "trainer/step/straggler.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "comm/traffic_log.h"
#include "core/device/simulated_time.h"
#include "core/random.h"
#include "core/system/host_clock.h"

namespace lockstep::trainer {

namespace {

constexpr std::int64_t kByTurns = -2;  // of debug.straggler_rank

Options of_straggler(const Options& debug) {
  return debug.used_if(debug.integer("straggler_rank") != -1, "debug.straggler_rank is not set");
}

double factor_of(const Options& debug, int rank) {
  const std::int64_t slow = debug.integer("straggler_rank");
  const double factor = of_straggler(debug).real("straggler_factor");
  return slow == rank || slow == kByTurns ? factor : 1;
}

}  // namespace

Straggler::Straggler(const Options& debug, int rank, int ranks, double samples)
    : rank_(rank),
      ranks_(ranks),
      slow_rank_(debug.integer("straggler_rank")),
      factor_(factor_of(debug, rank)),
      jitter_(of_straggler(debug).real("straggler_jitter")),
      device_s_((debug.real("step_ms") + samples * debug.real("sample_ms")) / 1e3),
      pause_s_(of_straggler(debug).real("pause_s")),
      pause_step_(debug.used_if(pause_s_ > 0, "debug.pause_s is 0").integer("pause_step")) {}

bool Straggler::slow_in(std::int64_t step) const {
  if (slow_rank_ != kByTurns) return slow_rank_ == rank_;
  const RandomSource random(0, "slow rank", static_cast<std::uint64_t>(step));
  return static_cast<int>(random.uniform(0) * static_cast<float>(ranks_)) == rank_;
}

double Straggler::delay(std::int64_t step, Stream& compute, double load) {
  double slowdown = 0;  // of this step, as a share of sleep_s()
  if (slow_in(step)) {
    const RandomSource random(0, "straggler", static_cast<std::uint64_t>(step));
    slowdown = 1 + jitter_ * (2 * static_cast<double>(random.uniform(0)) - 1);
  }
  const bool pauses = pause_s_ > 0 && step >= pause_step_ && slow_in(pause_step_);
  const double pause_s = pauses ? std::exchange(pause_s_, 0) : 0;
  const double seconds = load * (device_s_ + slowdown * sleep_s()) + pause_s;
  // The real computation takes no simulated time, so a straggler prolongs only the simulated one.
  const std::int64_t computed_ns =
      std::llround(1e9 * (load * device_s_ * (1 + slowdown * (factor_ - 1)) + pause_s));
  comm::process_traffic().computed_ns += computed_ns;
  if (factor_ != 1) slept_.push_back({step, seconds, load});
  if (seconds > 0)
    compute.host([seconds, computed_ns] {
      spend_s(seconds);
      simulated_ns() += computed_ns;
    });
  return seconds;
}

void Straggler::took(std::int64_t step, double seconds, double waited_s) {
  const auto found = std::ranges::find(slept_, step, &Sleep::step);
  if (found == slept_.end()) return;
  const Sleep slept = *found;
  slept_.erase(slept_.begin(), found + 1);
  const double own = (seconds - waited_s - slept.seconds) / slept.load;
  if (own <= 0) return;
  // Each load is measured anew, because the optimizer's time does not depend on it.
  own_s_ = slept.load == own_load_ ? std::min(own_s_, own) : own;
  own_load_ = slept.load;
}

}  // namespace lockstep::trainer
