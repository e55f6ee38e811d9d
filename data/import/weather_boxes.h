// Synthetic weather maps for detection: fields that are periodic in longitude, with up to five events and
// their bounding boxes. Files have the layout of ExtremeWeather, and a flag for unlabelled frames.
#pragma once

#include "core/config/options.h"
#include "core/random.h"
#include "data/hdf5/writer.h"

namespace lockstep::data {

/// The random numbers of one sample of either weather task, in sequence.
class WeatherDraws {
 public:
  WeatherDraws(std::uint64_t seed, const std::string& purpose, std::int64_t sample)
      : random_(seed, purpose, static_cast<std::uint64_t>(sample)) {}
  double between(double low, double high) {
    return low + (high - low) * static_cast<double>(random_.uniform(next_++));
  }
  double sign() { return between(0, 1) < 0.5 ? -1 : 1; }

 private:
  RandomSource random_;
  std::uint64_t next_ = 0;
};

/// `lockstep data generate weather --task boxes`. A frame is a function of the seed, its index and the size
/// alone.
[[nodiscard]] Written generate_weather_boxes(const Options& settings);

}  // namespace lockstep::data
