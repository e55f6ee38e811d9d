// Describes the machine that a study runs on.
#pragma once

#include <string>
#include <vector>

namespace lockstep::scaling {

/// This host: name, processors, memory.
[[nodiscard]] std::vector<std::string> host_facts();
/// Current CPU use of this host, in cores. Measuring it blocks for a third of a second.
struct CoreUse {
  double busy = 0, idle = 0;
};
[[nodiscard]] CoreUse core_use();

}  // namespace lockstep::scaling
