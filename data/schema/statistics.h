// Mean and deviation per channel, as importers store them for normalisation. 8-bit values count in units of
// [0, 1].
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "data/dataset.h"

namespace lockstep::data {

class ChannelStatistics {
 public:
  /// For samples of this shape: the first of three or four axes counts channels, else there is one.
  explicit ChannelStatistics(const TensorSpec& tensor);
  /// For samples that consist of `channels` equal parts.
  ChannelStatistics(const TensorSpec& tensor, std::size_t channels);
  /// Adds `count` samples but for what is missing in them. Returns false, having added nothing more, at the
  /// first that is not finite.
  [[nodiscard]] bool add(const std::byte* samples, std::int64_t count);
  [[nodiscard]] std::vector<double> mean() const;
  [[nodiscard]] std::vector<double> deviation() const;

 private:
  [[nodiscard]] bool add_plane(const std::byte* samples, std::size_t first, std::size_t channel);

  TensorSpec tensor_;
  std::size_t plane_;
  std::vector<double> shifts_;          ///< the first value: a mean far from zero costs the squares no digits
  std::vector<double> sums_, squares_;  ///< of what values are beyond the shift
  std::vector<double> counts_;          ///< elements that are not missing
};

}  // namespace lockstep::data
