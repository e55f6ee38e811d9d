// Data of which each host has only a shard. A *host* here is the ranks that see the same files.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "data/sampler.h"

namespace lockstep::data {

struct Hosts {
  std::size_t own = 0;
  int index = 0, ranks = 1;  ///< this rank among those of its host
  /// Collective. The text of each host's first rank.
  std::function<std::vector<std::string>(const std::string&)> gather = {};

  /// Collective. Throws Fault::data unless all hosts pass the same description of their file `path`.
  void require_same(const std::string& path, const std::string& what, const std::string& hint) const;
  /// Collective. The portion of this host, which has so many samples.
  [[nodiscard]] Portion portion(std::int64_t samples) const;
};

}  // namespace lockstep::data
