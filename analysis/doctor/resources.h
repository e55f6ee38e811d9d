// Checks what the site grants a job besides cores and GPUs: memory, and a writable home directory.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

/// In bytes; 0: no limit.
struct MemoryLimits {
  std::int64_t resident = 0;       ///< of the cgroup, for all ranks of the node
  std::int64_t address_space = 0;  ///< of each process
};

/// The lowest limit of this process's cgroup and its ancestors, in cgroup v1 or v2; 0 if there is none.
/// `root` is prepended to /proc and /sys.
[[nodiscard]] std::int64_t cgroup_memory_limit(const std::string& root = "");

/// `large`: the ranks load PyTorch or CUDA.
[[nodiscard]] Finding assess_memory(const std::vector<Answer<MemoryLimits>>& limits, const Places& places,
                                    bool large);

[[nodiscard]] Finding check_memory(Job& job);
[[nodiscard]] Finding check_home(Job& job);

}  // namespace lockstep::doctor
