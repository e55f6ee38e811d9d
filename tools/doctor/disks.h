// Whether files can be written where a job will write them, on every node: a test write, its speed, and the
// room that is left.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

struct Disk {
  std::int64_t size = 0, free = 0;  ///< bytes; what is free is free for this user
  double bytes_per_s = 0;           ///< of the test write, flushed to the disk
  bool shared = true;               ///< the first node's files are seen here
};
/// Writes kTestWrite bytes in `folder`, or in the nearest folder above it that exists, and leaves nothing
/// there. Throws Fault::data when that fails.
[[nodiscard]] Disk test_write(const std::string& folder);

/// `disks` by rank, of which the first of each node speaks. The folder of a run must be the same everywhere.
enum class Folder : std::uint8_t { run, scratch };
[[nodiscard]] Finding judge_disks(Folder kind, const std::string& folder,
                                  const std::vector<Answer<Disk>>& disks, const Places& places);
[[nodiscard]] Finding judge_shared_memory(const std::vector<Answer<Disk>>& memory, const Places& places);

[[nodiscard]] Finding check_run_directory(Job& job);
[[nodiscard]] Finding check_scratch(Job& job);
[[nodiscard]] Finding check_shared_memory(Job& job);

}  // namespace lockstep::doctor
