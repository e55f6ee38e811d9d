// Synthetic weather maps for detection: fields that are periodic in longitude, with up to five events and
// their bounding boxes. Files have the layout of ExtremeWeather, and a flag for unlabelled frames.
#pragma once

#include "core/config/options.h"
#include "data/hdf5/writer.h"

namespace lockstep::data {

/// `lockstep data generate weather --task boxes`. A frame is a function of the seed, its index and the size
/// alone.
[[nodiscard]] Written generate_weather_boxes(const Options& settings);

}  // namespace lockstep::data
