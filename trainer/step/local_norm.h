// The gradient norm of this rank's first microbatch, before accumulation or all-reduce. Together with the
// norm of the global mean gradient, it gives the gradient noise scale (trainer/report/noise_scale.h).
#pragma once

#include <cstddef>

#include "core/device/memory.h"
#include "trainer/step/context.h"

namespace lockstep::trainer {

class LocalNorm {
 public:
  /// Enqueues nothing. `site` must outlive it.
  explicit LocalNorm(const StepContext& site);

  /// Enqueues the sum of squares of newly completed gradients. Elements [0, end) of `gradients` are now
  /// complete; `whole` means that all are.
  void add(FlatSpan gradients, std::int64_t end, bool whole);
  /// Size of the staging buffer that read() needs.
  [[nodiscard]] std::size_t bytes() const noexcept { return parts_.span.bytes(); }
  /// Enqueues copying the partial sums to `host`, a buffer of size bytes().
  void read(void* host);
  /// The squared norm of the raw gradient (not rescaled), from a buffer filled by read().
  [[nodiscard]] double sum(const void* host) const;

 private:
  const StepContext& site_;
  FlatArray parts_;  ///< f64 sums of squares, one per add() call of a step
  std::int64_t part_ = 0, begun_ = 0;
};

}  // namespace lockstep::trainer
