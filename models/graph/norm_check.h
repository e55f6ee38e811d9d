// Training with batch norm needs more than one value per channel: a single value has zero variance, so the
// layer would output its bias for any input.
#pragma once

#include "models/graph/graph.h"

namespace lockstep::models {

/// Throws Fault::config naming the first batch norm that would see one value per channel when each of `ranks`
/// ranks runs one microbatch.
void check_norms(const Graph& graph, int ranks);

}  // namespace lockstep::models
