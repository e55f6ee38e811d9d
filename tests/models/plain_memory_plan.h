// The memory plan of a graph without activation checkpointing.
#pragma once

#include <vector>

#include "models/graph/plan.h"
#include "models/graph/recompute.h"

namespace lockstep::models {

/// Backward of unit u happens at time 2 U - 1 - u.
inline MemoryPlan plan_memory(const Graph& graph, const Units& units,
                              const std::vector<BackwardStep>& backward, bool reuse) {
  const Timeline line = backward.empty() ? Timeline{} : make_timeline(graph, units, backward, {0});
  return plan_memory(graph, units, backward, reuse, line);
}

}  // namespace lockstep::models
