// First layers that begin as a whitening of the data: their outputs for a patch of an image are uncorrelated,
// with variance 1 (Coates & Ng, 2011; as a fixed first layer: Page, 2019, and Jordan, 2024). Such weights are
// known only when samples were seen, so initialise() leaves them to whiten_inputs().
#pragma once

#include <cstdint>
#include <span>

#include "core/tensor/parameters.h"
#include "models/graph/graph.h"

namespace lockstep::models {

/// How many samples whiten_inputs() is to be given: enough for its estimate; 0: it has nothing to do.
[[nodiscard]] std::int64_t samples_to_whiten(const Graph& graph);

/// Writes the weights of layers that begin whitened, from samples as the model is fed them, [samples,
/// channels, height, width]. The same on every machine for the same samples.
void whiten_inputs(const Graph& graph, std::span<const float> samples, ParameterStore& store);

}  // namespace lockstep::models
