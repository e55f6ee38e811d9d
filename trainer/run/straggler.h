// Simulated delays for experiments with synchronisation rules. Before a step, the straggler sleeps for a
// multiple of its measured compute time. All ranks can also sleep to simulate computation on a device.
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
  /// Records that `step` took `seconds`, including `waited_s` spent waiting for other ranks.
  void took(std::int64_t step, double seconds, double waited_s);
  /// The extra sleep of the next slow step, before jitter.
  [[nodiscard]] double sleep_s() const noexcept { return (factor_ - 1) * (own_s_ + device_s_); }

 private:
  [[nodiscard]] bool slow_in(std::int64_t step) const;

  int rank_;
  int by_turns_;   ///< number of ranks to draw each step's straggler from; 0: fixed rank
  double factor_;  ///< 1: this rank is never slow
  double jitter_;
  double device_s_;                       ///< sleep in every step
  double own_s_ = 0;                      ///< fastest step time, excluding sleep and waits
  std::map<std::int64_t, double> slept_;  ///< seconds slept by each step in flight
};

}  // namespace lockstep::trainer
