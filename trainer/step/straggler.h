// Simulated delays for experiments with synchronisation rules and load balancing. Before a step, the
// straggler sleeps for a multiple of its measured compute time. All ranks can also sleep to simulate
// computation on a device. Both are proportional to the load: the rank's microbatches relative to an even
// split.
#pragma once

#include <cstdint>
#include <deque>

#include "core/config/options.h"
#include "core/device/stream.h"

namespace lockstep::trainer {

class Straggler {
 public:
  /// `debug`: the section of the config. `samples`: the batch size of a rank at load 1.
  Straggler(const Options& debug, int rank, int ranks, double samples = 0);

  /// Enqueues the sleep before step number `step`, and returns its seconds. Numbers may repeat or skip.
  double delay(std::int64_t step, Stream& compute, double load = 1);
  /// Records that `step` took `seconds`, including `waited_s` spent waiting for other ranks. Call in the
  /// order of delay(); steps may be left out.
  void took(std::int64_t step, double seconds, double waited_s);
  /// The extra sleep of the next slow step at load 1, before jitter.
  [[nodiscard]] double sleep_s() const noexcept { return (factor_ - 1) * (own_s_ + device_s_); }

 private:
  struct Sleep {
    std::int64_t step = 0;
    double seconds = 0, load = 1;
  };

  [[nodiscard]] bool slow_in(std::int64_t step) const;

  int rank_, ranks_;
  std::int64_t slow_rank_;  ///< debug.straggler_rank
  double factor_;           ///< 1: this rank is never slow
  double jitter_;
  double device_s_;  ///< sleep in every step
  double pause_s_;   ///< 0 once the pause is over
  std::int64_t pause_step_;
  double own_s_ = 0;         ///< fastest step time per unit of load, excluding sleep and waits
  double own_load_ = 0;      ///< at which `own_s_` was measured
  std::deque<Sleep> slept_;  ///< by the steps in flight
};

}  // namespace lockstep::trainer
