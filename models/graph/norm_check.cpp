#include "models/graph/norm_check.h"

#include <spdlog/fmt/fmt.h>

#include <variant>

#include "core/error.h"

namespace lockstep::models {

void check_norms(const Graph& graph, int ranks) {
  for (const Node& node : graph.nodes()) {
    const auto* norm = std::get_if<BatchNorm>(&node.spec);
    if (norm == nullptr) continue;
    const Shape& shape = graph.values()[static_cast<std::size_t>(node.inputs.front())].shape;
    if (shape.count() > shape[1] || (norm->synchronised && ranks > 1)) continue;
    throw Error(
        Fault::config,
        fmt::format("batch norm '{}' needs more than 1 value per channel when training, got input shape {}",
                    node.name, shape.text()),
        "set batch.microbatch to 2 or more, or train on larger images");
  }
}

}  // namespace lockstep::models
