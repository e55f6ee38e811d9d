// Lists of node names.
#pragma once

#include <algorithm>
#include <set>
#include <string>
#include <vector>

#include "core/text.h"

namespace lockstep::launch {

using Nodes = std::vector<std::string>;

[[nodiscard]] inline bool has_node(const Nodes& nodes, const std::string& node) {
  return std::ranges::find(nodes, node) != nodes.end();
}

/// Returns `nodes` without those in `omitted`, in the same order.
[[nodiscard]] inline Nodes without(Nodes nodes, const Nodes& omitted) {
  const std::set<std::string> names(omitted.begin(), omitted.end());
  std::erase_if(nodes, [&](const std::string& node) { return names.contains(node); });
  return nodes;
}

/// Appends those of `added` that are not yet in `nodes`.
inline void add_nodes(Nodes& nodes, const Nodes& added) {
  const Nodes fresh = without(added, nodes);
  nodes.insert(nodes.end(), fresh.begin(), fresh.end());
}

/// Joins the names with commas: "n1,n2".
[[nodiscard]] inline std::string comma_separated(const Nodes& nodes) { return join_texts(nodes, ","); }

}  // namespace lockstep::launch
