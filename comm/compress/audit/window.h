// Sums the errors of one tensor over the audits of a window (share.h), separately for each sampled weight.
#pragma once

#include "comm/compress/audit/sample.h"
#include "comm/compress/audit/share.h"

namespace lockstep::comm::audit {

class WindowSums {
 public:
  /// Adds an audit of the tensor, which must be finite.
  void add(const Measurement& found);
  /// Returns the numbers of the Share, without its names. If the tensor `has_running_rms`, a small gradient
  /// is rounded to zero only at random, so no weight is lost.
  [[nodiscard]] Share share(bool has_running_rms) const;

 private:
  /// Returns each weight's squared error over its signal.
  [[nodiscard]] SampledValues ratios() const;

  SampledValues errors_{};  ///< squared, beyond what the gradient's own type causes
  SampledValues decoded_squares_{};
  SampledValues exact_squares_{};
  std::int64_t zeros_ = 0;  ///< of the true values
};

}  // namespace lockstep::comm::audit
