#include "trainer/report/noise_scale.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <limits>

#include <spdlog/fmt/fmt.h>

namespace lockstep::trainer {

double NoiseScale::samples() const {
  if (gradient_square <= 0) return std::numeric_limits<double>::infinity();
  return std::max(0.0, variance) / gradient_square;
}

NoiseScale noise_scale(double small_square, double large_square, double small, double large) {
  return {.gradient_square = (large * large_square - small * small_square) / (large - small),
          .variance = (small_square - large_square) / (1 / small - 1 / large)};
}

/// At batch b training takes 1 + scale / b times as many steps as with endless batches, and 1 + b / scale
/// times as many samples as with tiny ones.
std::string noise_text(const NoiseScale& scale, std::int64_t batch) {
  const double samples = scale.samples(), now = static_cast<double>(batch);
  if (std::isinf(samples))
    return fmt::format(
        "gradient noise scale: far above the batch size of {}, so a larger batch would still be efficient",
        batch);
  const double unit = std::max(1.0, std::pow(10, std::floor(std::log10(std::max(samples, 1.0))) - 1));
  return fmt::format(
      "gradient noise scale {} samples (about the critical batch size): a batch size of {} needs {:.1f} "
      "times the minimum number of steps and {:.1f} times the minimum number of samples",
      std::round(samples / unit) * unit, batch, 1 + samples / now,
      samples > 0 ? 1 + now / samples : std::numeric_limits<double>::infinity());
}

void NoiseMeter::note(double own_square, double mean_norm) {
  if (!std::isfinite(mean_norm)) return;  // the same on all ranks, unlike the other
  own_ += own_square;
  mean_ += mean_norm * mean_norm;
  weight_ += 1;
  ++steps_;
}

std::optional<NoiseScale> NoiseMeter::estimate(comm::Control& control, bool last) {
  if (steps_ < (last && !told_ ? 1 : kWindow)) return {};
  std::array<double, 3> sums{own_, mean_, weight_};
  control.sum(sums);
  steps_ = 0;
  told_ = true;
  for (double* sum : {&own_, &mean_, &weight_}) *sum /= 2;
  return noise_scale(sums[0] / sums[2], sums[1] / sums[2], small_, large_);
}

}  // namespace lockstep::trainer
