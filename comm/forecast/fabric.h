// The network topology: links shared by the traffic of several nodes. Each message takes one route, and an
// oversubscribed link slows down all messages on it.
#pragma once

#include <vector>

#include "core/config/registry.h"

namespace lockstep::comm {

class Fabric {
 public:
  virtual ~Fabric() = default;
  /// Number of shared links, which are indexed from 0.
  [[nodiscard]] virtual int links() const noexcept = 0;
  /// Bandwidth as a multiple of one node's link.
  [[nodiscard]] virtual double width(int link) const noexcept = 0;
  /// The latency that each link of a route adds.
  [[nodiscard]] virtual double hop_s() const noexcept { return 0; }
  /// Appends the links on the route between two different nodes.
  virtual void route(int from, int to, std::vector<int>& way) const = 0;
};

/// The registry of fabrics. The factory argument is the number of nodes.
using FabricRegistry = Registry<Fabric, int>;
[[nodiscard]] const FabricRegistry& fabrics();

}  // namespace lockstep::comm
