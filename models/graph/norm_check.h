// Training with batch norm needs more than one value a channel: the deviation of a single one is zero, and
// the layer then gives its bias for any input.
#pragma once

#include "models/graph/graph.h"

namespace lockstep::models {

/// Throws Fault::config naming the first batch norm that would see one value a channel in a microbatch of
/// each of `ranks` ranks.
void check_norms(const Graph& graph, int ranks);

}  // namespace lockstep::models
