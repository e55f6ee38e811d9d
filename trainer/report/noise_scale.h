// The gradient noise scale: the per-sample gradient variance relative to the squared norm of the true
// gradient, in samples. Much smaller batches waste steps; much larger ones waste samples. From McCandlish et
// al., "An Empirical Model of Large-Batch Training" (2018), appendix A.1: a gradient of b samples has the
// expected squared norm |G|^2 + variance / b, so two batch sizes determine both terms.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "comm/collectives.h"

namespace lockstep::trainer {

struct NoiseScale {
  double gradient_square = 0;  ///< |G|^2
  double variance = 0;         ///< of the gradient of one sample, summed over parameters
  /// The noise scale in samples; infinite if the gradient is indistinguishable from noise.
  [[nodiscard]] double samples() const;
};

/// Unbiased estimates of both terms from the mean squared gradient norms at batch sizes `small` and `large`.
[[nodiscard]] NoiseScale noise_scale(double small_square, double large_square, double small, double large);

/// "gradient noise scale 890 samples ...", followed by the efficiency of batch size `batch`.
[[nodiscard]] std::string noise_text(const NoiseScale& scale, std::int64_t batch);

/// Averages over steps and ranks.
class NoiseMeter {
 public:
  /// Steps between two estimates.
  static constexpr std::int64_t kWindow = 100;

  /// Takes the two batch sizes whose gradients are compared.
  NoiseMeter(std::int64_t microbatch, std::int64_t global_batch)
      : small_(static_cast<double>(microbatch)), large_(static_cast<double>(global_batch)) {}

  /// Records a step; all ranks must record the same steps. `own_square` is the squared gradient norm of this
  /// rank's first microbatch.
  void note(double own_square, double mean_norm);
  /// Returns an estimate every kWindow steps, or when `last` is set and there has been none yet. Such calls
  /// are collective and return the same value on all ranks. Each estimate halves the weight of earlier steps.
  [[nodiscard]] std::optional<NoiseScale> estimate(comm::Control& control, bool last = false);

 private:
  double small_, large_;
  double own_ = 0, mean_ = 0, weight_ = 0;  ///< sums over steps
  std::int64_t steps_ = 0;                  ///< since the last estimate
  bool told_ = false;
};

}  // namespace lockstep::trainer
