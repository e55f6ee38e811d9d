// Simulates an all-reduce: computes from the algorithm's plans when each rank would finish, without a
// transport, data or threads.
//
// A rank starts a round when its previous one has ended. It sends its messages in sequence, each with the
// link's latency and bandwidth. Messages of a round that share a link (the receiver's port, a node's link,
// fabric links) all arrive when that link has carried them all. A rank's round ends when its sends and
// receives are complete and the received data is reduced.
#pragma once

#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/allreduce/whole_round.h"
#include "comm/autotune/model.h"
#include "comm/forecast/fabric.h"

namespace lockstep::comm {

/// How the messages of a measured link deviate from its line.
struct MessageCosts {
  /// Delay of a message behind the same sender's previous one; none: the whole latency.
  std::optional<double> gap_s = {};
  /// (bytes, seconds above the line) by ascending size, such as the handshake of MPI's rendezvous protocol.
  std::vector<std::pair<double, double>> extra = {};

  /// Interpolated; constant outside the measured sizes.
  [[nodiscard]] double extra_s(double bytes) const;
};

/// The simulated ranks and their network.
struct VirtualNetwork {
  Topology topology = 1;
  Line inside;                           ///< intra-node link
  Line across;                           ///< inter-node link, shared by the ranks of a node
  double add_s_per_byte = 0;             ///< cost of reducing received data
  std::shared_ptr<const Fabric> fabric;  ///< null: full bisection bandwidth
  int element_bytes = 4;                 ///< on the wire
  /// Relative slowdown of a node's link per additional concurrent message: TCP streams do not finish
  /// together.
  double crowding = 0;
  MessageCosts inside_costs = {}, across_costs = {};

  [[nodiscard]] double bytes_of(std::int64_t elements) const noexcept {
    return static_cast<double>(elements * element_bytes);
  }
};

/// Each rank's finish time for an all-reduce of `count` elements. `start`: each rank's start time; empty: 0.
/// Throws Fault::config if the algorithm does not support the topology.
[[nodiscard]] std::vector<double> allreduce_finish_times_s(const Schedule& schedule,
                                                           const VirtualNetwork& network, std::int64_t count,
                                                           std::span<const double> start = {});

/// The latest finish time.
[[nodiscard]] double sum_s(const Schedule& schedule, const VirtualNetwork& network, std::int64_t count);

/// The latest finish time of point-to-point rounds. A sender does not wait for the latency of its messages.
/// WholeRound::added may be empty.
[[nodiscard]] double rounds_s(std::span<const WholeRound> rounds, const VirtualNetwork& network);

}  // namespace lockstep::comm
