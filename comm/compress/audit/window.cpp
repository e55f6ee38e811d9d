#include "comm/compress/audit/window.h"

#include <algorithm>
#include <cassert>
#include <limits>
#include <numeric>

namespace lockstep::comm::audit {

void WindowSums::add(const Measurement& found) {
  assert(is_finite(found));
  for (std::size_t i = 0; i < kSampledValues; ++i) {
    const double exact = found.exact[i];
    const double decoded = found.decoded[i];
    errors_[i] += std::max((decoded - exact) * (decoded - exact) - found.resolution, 0.0);
    decoded_squares_[i] += decoded * decoded;
    exact_squares_[i] += exact * exact;
  }
  zeros_ += std::ranges::count(found.exact, 0.0);
}

SampledValues WindowSums::ratios() const {
  SampledValues ratios{};
  for (std::size_t i = 0; i < kSampledValues; ++i) {
    // A weight without a gradient has nothing to lose. One that is always decoded as zero has no signal.
    if (exact_squares_[i] == 0 || errors_[i] == 0) continue;
    const double signal = std::min(decoded_squares_[i], exact_squares_[i]);
    ratios[i] = std::min(errors_[i] / signal, std::numeric_limits<double>::max());
  }
  return ratios;
}

Share WindowSums::share(bool has_running_rms) const {
  constexpr double kWindowValues = kWindowAudits * kSampledValues;
  const double error = std::accumulate(errors_.begin(), errors_.end(), 0.0);
  const double signal = std::accumulate(exact_squares_.begin(), exact_squares_.end(), 0.0);
  Share share{.error = error > 0 ? error / (error + signal) : 0,
              .zeros = static_cast<double>(zeros_) / kWindowValues,
              .seen = signal / kWindowValues};
  if (has_running_rms) return share;

  // Find the lost weights, and the worst weight apart from those that may be lost.
  constexpr auto kMayBeLost = static_cast<std::size_t>(kLostFraction * kSampledValues);
  SampledValues worst_first = ratios();
  std::ranges::nth_element(worst_first, worst_first.begin() + kMayBeLost, std::ranges::greater());
  share.tail = worst_first[kMayBeLost];
  const auto lost = std::ranges::count_if(worst_first, [](double ratio) { return ratio > kLostRatio; });
  share.lost = static_cast<double>(lost) / kSampledValues;
  return share;
}

}  // namespace lockstep::comm::audit
