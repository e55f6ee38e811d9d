#include "models/graph/fusion.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <string_view>

#include "core/error.h"

namespace lockstep::models {
namespace {

using Pattern = std::array<std::string_view, 4>;  ///< op names; empty: shorter

constexpr std::array kPatterns{
    Pattern{"linear", "gelu", "linear", "add"},
    Pattern{"linear", "gelu", "linear"},
    Pattern{"batch_norm", "add", "relu"},
    Pattern{"linear", "dropout", "add"},
    Pattern{"conv2d", "add", "relu"},
    Pattern{"batch_norm", "relu"},
    Pattern{"batch_norm", "leaky_relu"},
    Pattern{"batch_norm", "gelu"},
    Pattern{"batch_norm", "add"},
    Pattern{"conv2d", "relu"},
    Pattern{"conv2d", "leaky_relu"},
    Pattern{"conv2d", "gelu"},
    Pattern{"conv2d", "add"},
    Pattern{"conv_transpose2d", "relu"},
    Pattern{"conv_transpose2d", "leaky_relu"},
    Pattern{"linear", "relu"},
    Pattern{"linear", "leaky_relu"},
    Pattern{"linear", "gelu"},
    Pattern{"linear", "squared_relu"},
    Pattern{"linear", "dropout"},
    Pattern{"linear", "add"},
    Pattern{"dropout", "add"},
    Pattern{"add", "relu"},
    Pattern{"add", "layer_norm"},
};

using Chain = std::vector<const Node*>;

enum class Match { none, prefix, whole };

Match match(const Chain& chain) {
  Match best = Match::none;
  for (const Pattern& pattern : kPatterns) {
    const auto length =
        static_cast<std::size_t>(std::ranges::count_if(pattern, [](auto op) { return !op.empty(); }));
    if (chain.size() > length) continue;
    const bool equal =
        std::ranges::equal(chain, std::span(pattern).first(chain.size()),
                           [](const Node* node, auto op) { return op_family(node->spec) == op; });
    if (equal && chain.size() == length) return Match::whole;
    if (equal) best = Match::prefix;
  }
  return best;
}

/// Divides the nodes into chains, each the longest that is a pattern: each inner value has one reader and is
/// not asked for. A chain is listed where its last node stands: by then all that it reads exists. The other
/// entries are empty.
std::vector<Chain> find_chains(const Graph& graph, bool fuse) {
  const auto number = [&](const Node* node) { return static_cast<std::size_t>(node - graph.nodes().data()); };
  std::vector<Chain> readers(graph.values().size());  // per value, one entry per use
  for (const Node& node : graph.nodes()) {
    for (int input : node.inputs) readers[at(input)].push_back(&node);
  }
  std::vector<bool> claimed(graph.nodes().size(), false);  // per node: already part of a chain
  std::vector<Chain> ending_at(graph.nodes().size());
  for (const Node& first : graph.nodes()) {
    if (claimed[number(&first)]) continue;
    Chain chain{&first};
    std::size_t best = 1;
    while (fuse && match(chain) != Match::none) {
      if (match(chain) == Match::whole) best = chain.size();
      const int inner = chain.back()->output;
      const Chain& next = readers[at(inner)];
      if (next.size() != 1 || claimed[number(next[0])] || graph.is_prediction(inner)) break;
      chain.push_back(next[0]);
    }
    chain.resize(best);
    for (const Node* node : chain) claimed[number(node)] = true;
    ending_at[number(chain.back())] = chain;
  }
  return ending_at;
}

Unit unit_of(std::span<const Node* const> nodes) {
  Unit unit;
  for (const Node* node : nodes) {
    for (int input : node->inputs) {
      if (input != unit.output) unit.inputs.push_back(input);
    }
    unit.nodes.push_back(node);
    unit.parameters.insert(unit.parameters.end(), node->parameters.begin(), node->parameters.end());
    unit.states.insert(unit.states.end(), node->states.begin(), node->states.end());
    unit.output = node->output;
  }
  return unit;
}

/// Returns the unit of the longest start of `chain` for which the backend has a kernel.
Unit longest_unit(std::span<const Node* const> chain, const Graph& graph, Backend& backend,
                  const Units& earlier, bool training) {
  for (std::size_t length = chain.size(); length > 0; --length) {
    Unit unit = unit_of(chain.first(length));
    if (length > 1 && match(unit.nodes) != Match::whole) continue;
    KernelRequest request{.graph = &graph,
                          .node = chain[0],
                          .fused = {unit.nodes.begin() + 1, unit.nodes.end()},
                          .inputs = {},
                          .training = training};
    for (int input : unit.inputs) request.inputs.push_back(earlier.layouts[at(input)]);
    unit.kernel = backend.make(request);
    if (unit.kernel != nullptr) return unit;
  }
  throw Error(Fault::internal,
              fmt::format("backend '{}' has no kernel for node '{}'", backend.name(), chain[0]->name));
}

}  // namespace

Units make_units(const Graph& graph, Backend& backend, const FusionOptions& options) {
  Units made;
  made.layouts.resize(graph.values().size());
  for (int fed : graph.fed()) made.layouts[at(fed)] = backend.input_layout(graph.values()[at(fed)]);
  for (const Chain& chain : find_chains(graph, options.fuse)) {
    for (std::span rest(chain); !rest.empty();) {
      const Unit& unit = made.units.emplace_back(longest_unit(rest, graph, backend, made, options.training));
      made.layouts[at(unit.output)] = unit.kernel->output();
      rest = rest.subspan(unit.nodes.size());
    }
  }
  return made;
}

}  // namespace lockstep::models
