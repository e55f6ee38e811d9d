// Checks the job's output directories on every node: write access, write throughput and free space.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

struct Disk {
  std::int64_t size = 0, free = 0;  ///< bytes; `free` is what this user can use
  double bytes_per_s = 0;           ///< of the test write, flushed to the disk
  bool shared = true;               ///< files written by the first node are visible here
};
/// Writes and removes kTestWrite bytes in `folder` or its nearest existing parent. Throws Fault::data on
/// failure.
[[nodiscard]] Disk test_write(const std::string& folder);

/// `disks` is indexed by rank; only each node's first rank counts. The run directory must be shared.
enum class Folder : std::uint8_t { run, scratch };
[[nodiscard]] Finding assess_disks(Folder kind, const std::string& folder,
                                   const std::vector<Answer<Disk>>& disks, const Places& places);
[[nodiscard]] Finding assess_shared_memory(const std::vector<Answer<Disk>>& memory, const Places& places);

[[nodiscard]] Finding check_run_directory(Job& job);
[[nodiscard]] Finding check_scratch(Job& job);
[[nodiscard]] Finding check_shared_memory(Job& job);

}  // namespace lockstep::doctor
