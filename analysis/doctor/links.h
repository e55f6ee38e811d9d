// Measures latency and bandwidth between pairs of nodes. In each round a node has at most one partner, so
// that pairs do not interfere.
#pragma once

#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

/// The node's partner in `round`, or -1. rounds_of(nodes) rounds cover every pair once.
[[nodiscard]] int partner_of(int node, int round, int nodes);
[[nodiscard]] int rounds_of(int nodes);
/// The rounds that are measured: at most kLinkPartners, evenly spaced to include near and distant nodes.
[[nodiscard]] std::vector<int> measured_rounds(int nodes);

/// The result of a bidirectional exchange between two nodes.
struct Link {
  int a = 0, b = 0;  ///< nodes
  double latency_s = 0;
  double bytes_per_s = 0;  ///< each way
};
/// Reports the fewest nodes whose exclusion removes all slow links.
[[nodiscard]] Finding assess_links(const std::vector<Link>& links, const Places& places);

[[nodiscard]] Finding check_links(Job& job);

}  // namespace lockstep::doctor
