// A slow network between the ranks of one host. Consecutive ranks form simulated nodes, and each node has one
// full-duplex link to a non-blocking switch. Messages are really sent, and a receiver then sleeps until they
// would have arrived: after both links have carried them and all earlier messages, plus the latency.
#pragma once

#include <memory>
#include <string>

#include "comm/transport.h"

namespace lockstep::comm {

struct LinkSimulation {
  std::string link;  ///< as for parse_link(); empty: none
  int ranks_per_node = 1;

  /// Whether a job of so many ranks has several simulated nodes. `ranks` is 0 if unknown.
  [[nodiscard]] bool delays(int ranks) const {
    return !link.empty() && (ranks == 0 || ranks > ranks_per_node);
  }
  /// "1Gbit,50us with 2 ranks per node"
  [[nodiscard]] std::string text() const;
};

/// Collective. Returns the ranks of `world` on the simulated network, or `world` itself if nothing is
/// delayed. `world` must outlive the result, whereas transports need only `world`. Throws Fault::config for
/// an invalid link, or if the ranks are on several hosts.
[[nodiscard]] std::shared_ptr<World> simulate_link(World& world, const LinkSimulation& simulation,
                                                   double deadline_s);

}  // namespace lockstep::comm
