// The memory limit that applies to this process, and how much of it is in use. The candidates are the limits
// of its cgroup (v1 or v2) and of the cgroup's ancestors, and the machine's memory.
//
// Page cache never counts as used, because the kernel reclaims it before it kills a process.
#pragma once

#include <cstdint>
#include <initializer_list>
#include <map>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep {

/// The numbers of a file with lines such as "anon 4096" or "MemTotal: 8 kB", in bytes where they have a unit.
/// Missing files and keys give 0. If `keys` are given, it keeps only those, which is faster.
using KernelCounters = std::map<std::string, std::int64_t>;
[[nodiscard]] KernelCounters read_kernel_counters(const std::string& path,
                                                  std::initializer_list<std::string_view> keys = {});

/// Returns the number of processes that the out-of-memory killer has killed since this machine was booted.
[[nodiscard]] std::int64_t oom_kill_count();

struct GaugeReading {
  std::int64_t used = 0;
  std::int64_t shared = 0;  ///< the part of `used` in shared memory and tmpfs
};

struct MemoryGauge {
  enum class Kind : std::uint8_t { machine, cgroup_v1, cgroup_v2 };
  Kind kind = Kind::machine;
  std::string file;  ///< the file with the kernel's counters
  std::int64_t limit = 0;

  [[nodiscard]] GaugeReading read() const;
  [[nodiscard]] std::int64_t headroom() const { return limit - read().used; }
  bool operator==(const MemoryGauge&) const = default;
};

/// Returns a gauge for each cgroup of this process that has a memory limit. `root` replaces "/" in paths.
[[nodiscard]] std::vector<MemoryGauge> cgroup_gauges(const std::string& root = "");
/// Returns the gauge with the least headroom, among those of the cgroups and that of the machine.
[[nodiscard]] MemoryGauge tightest_gauge(const std::string& root = "");

}  // namespace lockstep
