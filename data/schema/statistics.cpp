#include "data/schema/statistics.h"

#include <algorithm>
#include <cfloat>
#include <cmath>
#include <limits>
#include <numeric>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/image/image_tree.h"
#include "data/schema/layout.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {

namespace {

/// Returns runs of consecutive samples, because a run costs no more than one sample of a compressed chunk.
std::vector<std::int64_t> glimpsed_samples(const Dataset& set, std::size_t sample_bytes) {
  constexpr std::int64_t kRuns = 8, kLongestRun = 128, kBytes = 16 << 20;
  const std::int64_t most = std::max<std::int64_t>(1, kBytes / static_cast<std::int64_t>(sample_bytes + 1));
  const std::int64_t runs = std::min({kRuns, most, set.size()});
  std::vector<std::int64_t> samples;
  for (std::int64_t run = 0; run < runs; ++run) {
    const std::int64_t first = run * set.size() / runs;
    std::int64_t end = std::min((run + 1) * set.size() / runs, first + std::min(kLongestRun, most / runs));
    const auto next_file = std::ranges::upper_bound(set.files(), first, {}, &FileRange::first);
    if (next_file != set.files().end()) end = std::min(end, next_file->first);
    for (std::int64_t sample = first; sample < end; ++sample) samples.push_back(sample);
  }
  // A small file among a few, such as one host's shard, may hold what no other has.
  for (const FileRange& file : set.files().first(std::ssize(set.files()) <= runs ? set.files().size() : 0)) {
    const auto next = std::ranges::lower_bound(samples, file.first);
    if (next != samples.end() && *next < file.first + file.count) continue;
    std::vector<std::int64_t> run(static_cast<std::size_t>(std::min({file.count, kLongestRun, most / runs})));
    std::iota(run.begin(), run.end(), file.first);
    samples.insert(next, run.begin(), run.end());
  }
  return samples;
}

}  // namespace

bool has_columns(const TensorSpec& tensor) {
  return tensor.shape.rank() == 1 && tensor.shape[0] > 1 && tensor.dtype != Dtype::u8;
}

int swamping_channel(const std::vector<double>& variances) {
  constexpr double kRatio = 50;  // of the standard deviations
  std::vector<double> sorted = variances;
  std::erase(sorted, 0.0);
  std::ranges::sort(sorted);
  if (sorted.empty() || sorted.back() < kRatio * kRatio * sorted[(sorted.size() - 1) / 2]) return -1;
  return static_cast<int>(std::ranges::max_element(variances) - variances.begin());
}

bool exceeds_f32_precision(const std::vector<double>& mean, const std::vector<double>& deviation) {
  constexpr double kLargestOffset = 1e4;  // f32 then resolves a thousandth of the deviation
  for (std::size_t i = 0; i < mean.size(); ++i)
    if (std::abs(mean[i]) > kLargestOffset * deviation[i]) return true;
  return false;
}

Glimpse glimpse_of(const Dataset& set, int tensor, std::int64_t channels) {
  TensorSpec spec = set.sample()[static_cast<std::size_t>(tensor)];
  spec.missing = true;
  const std::vector<std::int64_t> samples = glimpsed_samples(set, spec.bytes());
  std::vector<std::byte> stored;
  try {
    read_tensor(set, tensor, samples, stored);
  } catch (const Error&) {  // the loader reports a damaged sample when it needs it
    return {};
  }
  constexpr double kNone = std::numeric_limits<double>::quiet_NaN();
  Glimpse glimpse{.samples = std::ssize(samples), .least = kNone, .most = kNone};
  for (std::size_t i = 0; i < stored.size() / size_of(spec.dtype); ++i) {
    if (is_missing(stored.data(), spec.dtype, i)) continue;
    const auto value = element_as<double>(stored.data(), spec.dtype, i);
    if (!(glimpse.least <= value)) glimpse.least = value;
    if (!(glimpse.most >= value)) glimpse.most = value;
  }
  ChannelStatistics statistics(spec, static_cast<std::size_t>(channels));
  if (!statistics.add(stored.data(), glimpse.samples)) return glimpse;
  const double unit = spec.dtype == Dtype::u8 ? 255 : 1;
  for (const double mean : statistics.mean()) glimpse.mean.push_back(unit * mean);
  for (const double variance : statistics.variance()) glimpse.variance.push_back(unit * unit * variance);
  return glimpse;
}

ChannelStatistics::ChannelStatistics(const TensorSpec& tensor)
    : ChannelStatistics(tensor, static_cast<std::size_t>(
                                    has_columns(tensor) ? tensor.shape[0] : channels_of(tensor.shape, 0))) {}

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

std::vector<double> ChannelStatistics::deviation(bool scales_noise) const {
  constexpr std::size_t kGridColumns = 16;  // fewer columns may well differ in their units by any factor
  std::vector<double> deviations = variance();
  for (double& each : deviations) each = std::sqrt(each);
  std::vector<double> sorted = deviations;
  std::ranges::sort(sorted);
  // Noise around zero shows only in comparison with the other columns.
  const double typical =
      has_columns(tensor_) && sorted.size() >= kGridColumns ? sorted[sorted.size() / 2] : 0;
  const double epsilon = scales_noise ? 0 : tensor_.dtype == Dtype::f32 ? FLT_EPSILON : DBL_EPSILON;
  const std::vector<double> means = mean();
  for (std::size_t i = 0; i < deviations.size(); ++i) {
    const double size = std::abs(means[i]) + 4 * typical;
    if (deviations[i] <= epsilon * size) deviations[i] = deviations[i] > 0 ? size : 1;
  }
  return deviations;
}

std::string ChannelStatistics::noise_note() const {
  const std::vector<double> applied = deviation(), measured = deviation(true);
  std::vector<std::string> noisy;
  for (std::size_t i = 0; i < applied.size(); ++i)
    if (applied[i] != measured[i]) noisy.push_back(std::to_string(i));
  if (noisy.empty()) return {};
  return fmt::format(
      "column(s) or channel(s) {} of '{}' vary only by rounding noise, and are not scaled up; data.deviation "
      "or data.target_deviation overrides that",
      abbreviated_list(noisy), tensor_.name);
}

std::vector<double> ChannelStatistics::variance() const {
  std::vector<double> variances;
  for (std::size_t channel = 0; channel < sums_.size(); ++channel) {
    const double rest =
        counts_[channel] > 0 ? sums_[channel] / counts_[channel] : 0;  // the mean beyond the shift
    const double variance = counts_[channel] > 0 ? squares_[channel] / counts_[channel] - rest * rest : 0;
    variances.push_back(std::max(variance, 0.0));
  }
  return variances;
}

}  // namespace lockstep::data
