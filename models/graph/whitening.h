// Whitening initialisation of the first layer: its outputs for an image patch are uncorrelated with variance
// 1 (Coates & Ng, 2011; as a fixed first layer: Page, 2019, and Jordan, 2024). These weights depend on the
// data, so initialise() leaves them to whiten_inputs().
#pragma once

#include <cstdint>
#include <span>

#include "core/tensor/parameters.h"
#include "models/graph/graph.h"

namespace lockstep::models {

/// The number of samples that whiten_inputs() needs for its estimate; 0 if no layer is whitened.
[[nodiscard]] std::int64_t samples_to_whiten(const Graph& graph);

/// Initialises the whitened layers from preprocessed inputs [samples, channels, height, width]. The same
/// samples give the same weights on every machine.
void whiten_inputs(const Graph& graph, std::span<const float> samples, ParameterStore& store);

}  // namespace lockstep::models
