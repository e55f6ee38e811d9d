// What a model is fed: as the data set says or, where there is none, as the caller does or as is usual for
// the model. Only the shapes matter, which decide the parameters.
#pragma once

#include <cstdint>
#include <string>

#include "core/config/options.h"
#include "core/shape.h"
#include "data/loader/loader.h"

namespace lockstep::trainer {

/// What the user says of samples.
struct GivenSamples {
  Shape input;               ///< [3, 224, 224]; [] leaves it open
  std::int64_t classes = 0;  ///< labels, or words of the vocabulary; 0 leaves it open
};

struct PlannedSamples {
  data::LoaderSpec spec;
  std::string note;  ///< what was assumed; empty when the data set told everything
};

/// Opens the data set when `given` leaves everything open and the files are there.
[[nodiscard]] PlannedSamples planned_samples(const Config& config, const GivenSamples& given);

}  // namespace lockstep::trainer
