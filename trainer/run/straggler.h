// Artificial times, for experiments with rules of synchronisation: before a step a slow rank sleeps for a
// multiple of what its last steps took by themselves, and all may sleep as if another device computed.
#pragma once

#include <cstdint>
#include <map>

#include "core/config/options.h"
#include "core/device/stream.h"

namespace lockstep::trainer {

class Straggler {
 public:
  /// `debug`: the section of the config.
  Straggler(const Options& debug, int rank, int ranks);

  /// Enqueues the sleep before step number `step`.
  void delay(std::int64_t step, Stream& compute);
  /// Step number `step` took `seconds`, and `waited_s` of them for other ranks.
  void took(std::int64_t step, double seconds, double waited_s);
  /// What the next slow step sleeps longer, before it is drawn.
  [[nodiscard]] double sleep_s() const noexcept { return (factor_ - 1) * (own_s_ + device_s_); }

 private:
  [[nodiscard]] bool slow_in(std::int64_t step) const;

  int rank_;
  int by_turns_;   ///< of so many ranks another is slow in every step; 0: always the same one
  double factor_;  ///< 1: this rank is never slow
  double jitter_;
  double device_s_;                       ///< what every step sleeps
  double own_s_ = 0;                      ///< what the fastest step took without sleep and waits
  std::map<std::int64_t, double> slept_;  ///< seconds, of the steps on their way
};

}  // namespace lockstep::trainer
