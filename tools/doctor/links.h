// How fast each pair of nodes exchanges messages. Pairs take turns: in a round every node has one partner at
// most, so that pairs do not disturb each other.
#pragma once

#include <vector>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

/// The node's partner in `round`, or -1. After rounds_of(nodes) rounds every pair has met once.
[[nodiscard]] int partner_of(int node, int round, int nodes);
[[nodiscard]] int rounds_of(int nodes);

/// What two nodes reach when each sends to the other at once.
struct Link {
  int a = 0, b = 0;  ///< nodes
  double latency_s = 0;
  double bytes_per_s = 0;  ///< each way
};
/// Names the fewest nodes without which no slow link is left.
[[nodiscard]] Finding judge_links(const std::vector<Link>& links, const Places& places);

[[nodiscard]] Finding check_links(Job& job);

}  // namespace lockstep::doctor
