#include "core/system/memory_gauge.h"

#include <algorithm>
#include <cstdlib>
#include <filesystem>

#include "core/system/input_file.h"

namespace lockstep {

KernelCounters read_kernel_counters(const std::string& path, std::initializer_list<std::string_view> keys) {
  KernelCounters counters;
  std::ifstream file = open_if_regular(path);
  for (std::string line; (keys.size() == 0 || counters.size() < keys.size()) && std::getline(file, line);) {
    const std::size_t end = line.find_first_of(": ");
    const std::string_view key = std::string_view(line).substr(0, end);
    if (end == std::string::npos || (keys.size() > 0 && std::ranges::find(keys, key) == keys.end())) continue;
    const std::int64_t number = std::strtoll(line.c_str() + end + 1, nullptr, 10);
    counters[std::string(key)] = line.ends_with(" kB") ? number * 1024 : number;
  }
  return counters;
}

std::int64_t oom_kill_count() { return read_kernel_counters("/proc/vmstat", {"oom_kill"})["oom_kill"]; }

/// Reads the memory in use, without the page cache. The anonymous page lists include shared memory. Under
/// cgroup v1, kernel memory is omitted, because it cannot be separated from the caches of directory entries
/// and inodes.
GaugeReading MemoryGauge::read() const {
  KernelCounters counters = read_kernel_counters(file);
  if (kind == Kind::machine) return {counters["MemTotal"] - counters["MemAvailable"], counters["Shmem"]};
  const std::string prefix = kind == Kind::cgroup_v1 ? "total_" : "";
  GaugeReading reading{.shared = counters[prefix + "shmem"]};
  for (const char* key : {"active_anon", "inactive_anon", "unevictable", "pagetables", "kernel_stack", "sock",
                          "slab_unreclaimable"})
    reading.used += counters[prefix + key];
  return reading;
}

/// In a container, the mount point may be the process's own cgroup. The search through the parent directories
/// then finds that cgroup last.
std::vector<MemoryGauge> cgroup_gauges(const std::string& root) {
  constexpr std::int64_t kNoLimit = std::int64_t{1} << 60;  // v1 reports a number near 2^63
  std::vector<MemoryGauge> gauges;
  std::ifstream groups = open_if_regular(root + "/proc/self/cgroup");
  for (std::string line; std::getline(groups, line);) {
    const bool v2 = line.starts_with("0::/");
    if (!v2 && line.find(":memory:/") == std::string::npos) continue;
    const std::string mount = root + (v2 ? "/sys/fs/cgroup" : "/sys/fs/cgroup/memory");
    for (std::filesystem::path group = line.substr(line.find('/'));; group = group.parent_path()) {
      const std::string place = mount + group.string();
      std::ifstream file = open_if_regular(place + (v2 ? "/memory.max" : "/memory.limit_in_bytes"));
      if (std::int64_t limit = 0; file >> limit && limit < kNoLimit)
        gauges.push_back({v2 ? MemoryGauge::Kind::cgroup_v2 : MemoryGauge::Kind::cgroup_v1,
                          place + "/memory.stat", limit});
      if (!group.has_relative_path()) break;
    }
  }
  return gauges;
}

MemoryGauge tightest_gauge(const std::string& root) {
  MemoryGauge tightest{.file = root + "/proc/meminfo"};
  tightest.limit = read_kernel_counters(tightest.file)["MemTotal"];
  // Slurm gives a job and its step the same limit. The job's cgroup comes later in the list, and is preferred
  // because it counts the memory of all steps.
  for (const MemoryGauge& gauge : cgroup_gauges(root))
    if (gauge.limit == tightest.limit || gauge.headroom() < tightest.headroom()) tightest = gauge;
  return tightest;
}

}  // namespace lockstep
