// The sample shapes, which determine the model's parameters. They come from the dataset, the caller or the
// model's defaults.
#pragma once

#include <cstdint>
#include <string>

#include "core/config/options.h"
#include "core/shape.h"
#include "data/loader/loader.h"

namespace lockstep::forecast {

/// Shapes specified by the user.
struct GivenSamples {
  Shape input;               ///< [3, 224, 224]; []: unspecified
  std::int64_t classes = 0;  ///< number of classes or vocabulary size; 0: unspecified
};

struct PlannedSamples {
  data::LoaderSpec spec;
  std::string note;  ///< assumptions made; empty if everything came from the dataset
};

/// Opens the dataset if `given` specifies nothing and the files exist.
[[nodiscard]] PlannedSamples planned_samples(const Config& config, const GivenSamples& given);

}  // namespace lockstep::forecast
