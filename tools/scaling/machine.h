// What a study was measured on, in words.
#pragma once

#include <string>
#include <vector>

namespace lockstep::scaling {

/// This host: name, processors, memory.
[[nodiscard]] std::vector<std::string> host_facts();
/// Cores of this host at the moment; blocks for a third of a second to see.
struct CoreUse {
  double busy = 0, idle = 0;
};
[[nodiscard]] CoreUse core_use();

}  // namespace lockstep::scaling
