// What connects nodes beyond the link of each: links that messages of several nodes share. A message takes
// one way; a link that carries more than it is wide makes all messages on it slower.
#pragma once

#include <vector>

#include "core/config/registry.h"

namespace lockstep::comm {

class Fabric {
 public:
  virtual ~Fabric() = default;
  /// Shared links; their numbers are 0 and up.
  [[nodiscard]] virtual int links() const noexcept = 0;
  /// How many times as fast as the link of one node.
  [[nodiscard]] virtual double width(int link) const noexcept = 0;
  /// Appends the links that a message takes from a node to another one.
  virtual void route(int from, int to, std::vector<int>& way) const = 0;
};

/// The table of fabrics. A row is made for a number of nodes.
using FabricRegistry = Registry<Fabric, int>;
[[nodiscard]] const FabricRegistry& fabrics();

}  // namespace lockstep::comm
