#include "data/schema/statistics.h"

#include <algorithm>
#include <cmath>

#include "data/elements.h"
#include "data/schema/layout.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {

ChannelStatistics::ChannelStatistics(const TensorSpec& tensor)
    : ChannelStatistics(tensor, static_cast<std::size_t>(channels_of(tensor.shape, 0))) {}

ChannelStatistics::ChannelStatistics(const TensorSpec& tensor, std::size_t channels) : tensor_(tensor) {
  plane_ = static_cast<std::size_t>(tensor.shape.count()) / std::max<std::size_t>(1, channels);
  shifts_.assign(channels, 0);
  sums_.assign(channels, 0);
  squares_.assign(channels, 0);
  counts_.assign(channels, 0);
}

bool ChannelStatistics::add(const std::byte* samples, std::int64_t count) {
  for (std::size_t plane = 0; plane < static_cast<std::size_t>(count) * sums_.size(); ++plane) {
    if (!add_plane(samples, plane * plane_, plane % sums_.size())) return false;
  }
  return true;
}

bool ChannelStatistics::add_plane(const std::byte* samples, std::size_t first, std::size_t channel) {
  const double unit = tensor_.dtype == Dtype::u8 ? 255 : 1;
  const auto gap = [&](std::size_t i) { return tensor_.missing && is_missing(samples, tensor_.dtype, i); };
  double sum = 0;
  double squares = 0;
  double counted = 0;
  for (std::size_t i = first; i < first + plane_; ++i) {
    if (gap(i)) continue;
    const double given = element_as<double>(samples, tensor_.dtype, i) / unit;
    if (counts_[channel] + counted == 0) shifts_[channel] = given;
    const double value = given - shifts_[channel];
    sum += value;
    squares += value * value;
    ++counted;
  }
  if (!std::isfinite(squares)) return false;
  sums_[channel] += sum;
  squares_[channel] += squares;
  counts_[channel] += counted;
  return true;
}

std::vector<double> ChannelStatistics::mean() const {
  std::vector<double> means;
  for (std::size_t channel = 0; channel < sums_.size(); ++channel)
    means.push_back(counts_[channel] > 0 ? shifts_[channel] + sums_[channel] / counts_[channel] : 0);
  return means;
}

std::vector<double> ChannelStatistics::deviation() const {
  std::vector<double> deviations;
  for (std::size_t channel = 0; channel < sums_.size(); ++channel) {
    const double rest =
        counts_[channel] > 0 ? sums_[channel] / counts_[channel] : 0;  // the mean beyond the shift
    const double variance = counts_[channel] > 0 ? squares_[channel] / counts_[channel] - rest * rest : 0;
    deviations.push_back(variance > 0 ? std::sqrt(variance) : 1);
  }
  return deviations;
}

}  // namespace lockstep::data
