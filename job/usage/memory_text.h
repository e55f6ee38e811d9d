// The messages about a node's memory: that it grows, and what it held before a process was killed.
#pragma once

#include <string>

#include "job/usage/memory_growth.h"

namespace lockstep::trainer {

/// Returns a text such as "1.2 GiB of 4.0 GiB (the cgroup's limit)".
[[nodiscard]] std::string memory_use_text(const MemorySample& sample);
/// Returns a text such as "ranks 1.0 GiB, loader workers 200.0 MiB, shared memory 8.0 MiB, other 20.0 MiB".
[[nodiscard]] std::string memory_parts_text(const MemorySample& sample);

/// Returns a text such as "a loader worker of rank 1 (process 12), with 680.0 MiB". It is empty if the sample
/// lists no processes.
[[nodiscard]] std::string largest_process_text(const MemorySample& sample);

/// Returns a warning that says what grows, how fast, when it will reach the limit, and the usual cause.
[[nodiscard]] std::string growth_text(const std::string& host, const MemorySample& now,
                                      const MemoryGrowth& growth);

/// A process that has died of SIGKILL. A negative field is unknown.
struct KilledProcess {
  int rank = -1;
  int worker = -1;  ///< the worker's process ID
};

/// Returns a text that says whether memory was the cause of the kill, and what the last sample of `node`
/// shows. The text always mentions memory.
[[nodiscard]] std::string kill_text(const UsageRecord& node, KilledProcess killed = {});
/// Returns kill_text() for the record that `host` has left in the run directory, or an empty string if there
/// is none.
[[nodiscard]] std::string explain_kill(const std::string& run, const std::string& host, KilledProcess killed);

}  // namespace lockstep::trainer
