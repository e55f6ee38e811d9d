// The norm of the gradient of this rank's first microbatch alone, before anything is added to it. Beside the
// norm of the mean gradient of all, it tells how noisy gradients are (trainer/report/noise_scale.h).
#pragma once

#include <cstddef>

#include "core/device/memory.h"
#include "trainer/step/context.h"

namespace lockstep::trainer {

class OwnNorm {
 public:
  /// Enqueues nothing. `site` must outlive it.
  explicit OwnNorm(const StepSite& site);

  /// Enqueues the squares of slots that have become complete: [0, end) elements of `gradients` now are.
  /// `whole`: these are all.
  void add(FlatSpan gradients, std::int64_t end, bool whole);
  /// Staging memory that read() takes.
  [[nodiscard]] std::size_t bytes() const noexcept { return parts_.span.bytes(); }
  /// Enqueues copying what sum() adds up to `host`, of so many bytes.
  void read(void* host);
  /// The squared norm, of summed samples as they were, from such a copy.
  [[nodiscard]] double sum(const void* host) const;

 private:
  const StepSite& site_;
  FlatArray parts_;  ///< f64 squares, a part for each call of a step
  std::int64_t part_ = 0, begun_ = 0;
};

}  // namespace lockstep::trainer
