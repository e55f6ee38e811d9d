// A look at a data set before training begins.
#pragma once

#include <cstdint>
#include <vector>

#include "core/config/options.h"
#include "data/dataset.h"

namespace lockstep::data {

/// The inputs of `count` samples (or all), as many numbers each, which lie evenly among all: as an evaluation
/// feeds them, normalised and not augmented. For inputs of numbers. Throws Fault::data naming file and
/// sample.
[[nodiscard]] std::vector<float> spread_inputs(const Dataset& dataset, const Options& settings,
                                               std::int64_t count);

}  // namespace lockstep::data
