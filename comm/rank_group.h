// Transports over a subset of ranks (a process group): rank i of such a transport is the group's i-th rank.
#pragma once

#include <memory>
#include <vector>

#include "comm/transport.h"

namespace lockstep::comm {

/// A transport that makes its groups itself, so that they keep its library's collectives.
class Splittable {
 public:
  virtual ~Splittable() = default;
  /// As split_transport(), for a valid group in which this rank has the index `rank`.
  [[nodiscard]] virtual std::unique_ptr<Transport> split(std::vector<int> ranks, int rank) = 0;
};

/// Collective over `parent`, whose ranks each name their group. `ranks` is ascending, contains this rank and
/// is identical on all members; otherwise this throws Fault::internal. The group's duplicate() is collective
/// over all ranks of `parent`. Unless `parent` is Splittable, the group supports only messages.
[[nodiscard]] std::unique_ptr<Transport> split_transport(Transport& parent, std::vector<int> ranks);

/// Where `ranks` of `whole` are.
[[nodiscard]] Topology topology_of(const std::vector<int>& ranks, const Topology& whole);

}  // namespace lockstep::comm
