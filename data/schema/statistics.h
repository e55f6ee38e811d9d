// Mean and deviation per channel, as importers store them for normalisation. 8-bit values count in units of
// [0, 1].
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "data/dataset.h"

namespace lockstep::data {

/// Whether a sample is a vector whose columns may have different units. 8-bit vectors are flattened images.
[[nodiscard]] bool has_columns(const TensorSpec& tensor);

/// Returns the channel whose variance dwarfs that of most others, or -1. Constant channels do not count.
[[nodiscard]] int swamping_channel(const std::vector<double>& variances);

/// Whether values of this mean and deviation would lose their variation in f32, as timestamps do.
[[nodiscard]] bool exceeds_f32_precision(const std::vector<double>& mean,
                                         const std::vector<double>& deviation);

/// The stored values of a few samples from all over a dataset.
struct Glimpse {
  std::int64_t samples = 0;  ///< 0 if they cannot be read
  double least = 0, most = 0;
  std::vector<double> mean = {}, variance = {};  ///< per channel; empty if a value is infinite
};
/// Reads at most 32 MiB, or one sample, from at most eight files.
[[nodiscard]] Glimpse glimpse_of(const Dataset& set, int tensor, std::int64_t channels = 1);

class ChannelStatistics {
 public:
  /// For samples of this shape: the first of three or four axes counts channels, and each column of a vector
  /// is a channel (has_columns()). Otherwise there is one.
  explicit ChannelStatistics(const TensorSpec& tensor);
  /// For samples that consist of `channels` equal parts.
  ChannelStatistics(const TensorSpec& tensor, std::size_t channels);
  /// Adds `count` samples but for what is missing in them. Returns false, having added nothing more, at the
  /// first that is not finite.
  [[nodiscard]] bool add(const std::byte* samples, std::int64_t count);
  [[nodiscard]] std::vector<double> mean() const;
  /// 1 for a constant channel. For one that has only rounding noise, a value that keeps the noise small,
  /// unless `scales_noise` asks for the behaviour of earlier releases.
  [[nodiscard]] std::vector<double> deviation(bool scales_noise = false) const;
  /// Names the channels that have only rounding noise; empty if there are none.
  [[nodiscard]] std::string noise_note() const;
  [[nodiscard]] std::vector<double> variance() const;

 private:
  [[nodiscard]] bool add_plane(const std::byte* samples, std::size_t first, std::size_t channel);

  TensorSpec tensor_;
  std::size_t plane_;
  std::vector<double> shifts_;          ///< the first value: a mean far from zero costs the squares no digits
  std::vector<double> sums_, squares_;  ///< of what values are beyond the shift
  std::vector<double> counts_;          ///< elements that are not missing
};

}  // namespace lockstep::data
