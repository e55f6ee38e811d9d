// Reads a subset of the inputs before training starts.
#pragma once

#include <cstdint>
#include <vector>

#include "core/config/options.h"
#include "data/dataset.h"

namespace lockstep::data {

/// The inputs of up to `count` evenly spaced samples, concatenated and preprocessed as for evaluation:
/// normalised, not augmented. For numeric inputs only. Throws Fault::data naming the file and sample.
[[nodiscard]] std::vector<float> evenly_spaced_inputs(const Dataset& dataset, const Options& settings,
                                                      std::int64_t count);

}  // namespace lockstep::data
