#include "analysis/scaling/machine.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <map>
#include <set>
#include <thread>
#include <utility>

#include "core/text.h"

namespace lockstep::scaling {

namespace {

/// Writes lines of "FILE:TEXT", one per file. A rank on another disk creates the directories of the launch,
/// and sends its two files to rank 0 at its end.
constexpr const char* kRecordPlacement =
    "mkdir -p \"$0\" \"$0/../output\"; export LOCKSTEP_PLACEMENT=\"$(mktemp \"$0/XXXXXXXX\")\"; "
    "{ grep -Hs . /proc/sys/kernel/hostname /proc/sys/kernel/osrelease /proc/sys/kernel/random/boot_id "
    "/sys/devices/system/cpu/online; "
    "grep -HsEm1 '^(Cpus_allowed_list|MemTotal|model name|Model)\\s*:' /proc/self/status /proc/meminfo "
    "/proc/cpuinfo /proc/driver/nvidia/gpus/*/information; "
    "echo \"visible_gpus:${CUDA_VISIBLE_DEVICES-$(ls /proc/driver/nvidia/gpus 2>/dev/null | tr ':\\n' "
    "'_,')}\"; "
    "} >\"$LOCKSTEP_PLACEMENT\"; export LOCKSTEP_TRAFFIC=\"$0/../traffic-\"; exec \"$@\"";

/// By file name: "hostname", "cpuinfo". Labels such as "MemTotal:" are dropped.
using RankRecord = std::map<std::string, std::string>;

RankRecord read_rank_record(const std::filesystem::path& file) {
  RankRecord record;
  std::ifstream in(file);
  for (std::string line; std::getline(in, line);) {
    const bool gpu = line.starts_with("/proc/driver/");  // its path contains colons
    const std::size_t value = line.find_first_not_of(" \t", line.rfind(':') + 1);
    if (value == std::string::npos) continue;
    record[gpu ? "gpu" : std::filesystem::path(line.substr(0, line.find(':'))).filename().string()] =
        line.substr(value);
  }
  return record;
}

/// From "0-3,8".
std::set<int> listed_cores(const std::string& list) {
  constexpr long kMostCores = 1 << 16;
  std::set<int> cores;
  for (const std::string& range : list_items(list)) {
    const long last = std::min(kMostCores, std::strtol(range.c_str() + (range.find('-') + 1), nullptr, 10));
    for (long core = std::max(0L, std::strtol(range.c_str(), nullptr, 10)); core <= last; ++core)
      cores.insert(static_cast<int>(core));
  }
  return cores;
}

std::string processor_description(RankRecord& record, bool uses_gpu) {
  std::vector<std::string> parts{count_text(std::ssize(listed_cores(record["online"])), "logical core"),
                                 record["cpuinfo"], uses_gpu ? record["gpu"] : ""};
  std::erase(parts, "");
  return fmt::format("{}", fmt::join(parts, ", "));
}

std::string node_description(RankRecord& record, bool uses_gpu) {
  return fmt::format("node: {}, {:.0f} GiB of memory, Linux {}", processor_description(record, uses_gpu),
                     std::strtod(record["meminfo"].c_str(), nullptr) / (1 << 20), record["osrelease"]);
}

/// The GPUs that a rank may select from the list `visible`.
std::set<std::string> selectable_gpus(const std::string& visible, int index) {
  const std::vector<std::string> names = list_items(visible);
  if (index < 0) return {names.begin(), names.end()};
  if (index >= std::ssize(names)) return {};
  return {names[static_cast<std::size_t>(index)]};
}

/// Whether `next` is the number after `number`, with the same zero padding.
bool is_next_number(const std::string& number, const std::string& next) {
  return next == fmt::format("{:0{}}", std::strtoull(number.c_str(), nullptr, 10) + 1, number.size());
}

/// Of all cores since the machine started, in ticks.
struct CoreTime {
  double busy = 0, all = 0;
};

/// "cpu  user nice system idle iowait irq softirq steal ...", where guests count as user already.
CoreTime core_time() {
  std::ifstream file("/proc/stat");
  std::string name;
  file >> name;
  CoreTime time;
  double ticks = 0;
  for (int field = 0; field < 8 && file >> ticks; ++field) {
    time.all += ticks;
    if (field != 3 && field != 4) time.busy += ticks;
  }
  return time;
}

}  // namespace

std::vector<std::string> placement_recorder(const std::string& directory) {
  return {"sh", "-c", kRecordPlacement, directory};
}

std::vector<std::string> read_placement(const std::string& directory, int threads, Point& point,
                                        GpuSharing sharing) {
  struct MachineUse {
    std::set<int> cores;
    std::set<std::string> gpus;
    int threads = 0;  ///< one per rank on GPUs
  };
  std::map<std::string, MachineUse> machines;
  std::set<std::string> hosts, kinds;
  std::set<std::string> hardware(point.placement.hardware.begin(), point.placement.hardware.end());
  int ranks = 0;
  std::error_code none;
  for (const auto& file : std::filesystem::directory_iterator(directory, none)) {
    RankRecord record = read_rank_record(file.path());
    if (record["hostname"].empty() || record["status"].empty()) continue;
    ++ranks;
    hosts.insert(record["hostname"]);
    kinds.insert(node_description(record, threads == 0));
    hardware.insert(processor_description(record, threads == 0));
    MachineUse& machine = machines[record[record["boot_id"].empty() ? "hostname" : "boot_id"]];
    machine.cores.merge(listed_cores(record["status"]));
    if (sharing.allowed) machine.gpus.merge(selectable_gpus(record["visible_gpus"], sharing.index));
    machine.threads += std::max(1, threads);
  }
  if (ranks != point.ranks) return {};
  point.nodes = static_cast<int>(hosts.size());
  hosts.insert(point.placement.hosts.begin(), point.placement.hosts.end());
  point.placement = {.hosts = {hosts.begin(), hosts.end()},
                     .machines = static_cast<int>(machines.size()),
                     .hardware = {hardware.begin(), hardware.end()}};
  for (const auto& [id, machine] : machines) {
    point.placement.threads += machine.threads;
    point.placement.cores += std::min(machine.threads, static_cast<int>(machine.cores.size()));
    const int gpus = machine.gpus.empty() ? machine.threads : static_cast<int>(machine.gpus.size());
    if (threads == 0) point.placement.gpus += std::min(machine.threads, gpus);
  }
  return {kinds.begin(), kinds.end()};
}

std::string host_list(const std::vector<std::string>& hosts) {
  std::map<std::string, std::vector<std::string>> numbers;  // by prefix
  std::vector<std::string> parts;
  for (const std::string& host : hosts) {
    const std::size_t digits = host.find_last_not_of("0123456789") + 1;
    if (digits == host.size())
      parts.push_back(host);
    else
      numbers[host.substr(0, digits)].push_back(host.substr(digits));
  }
  for (auto& [prefix, all] : numbers) {
    std::ranges::sort(all, {}, [](const std::string& number) { return std::pair(number.size(), number); });
    std::vector<std::string> ranges;
    for (std::size_t first = 0, last = 0; first < all.size(); first = ++last) {
      while (last + 1 < all.size() && is_next_number(all[last], all[last + 1])) ++last;
      ranges.push_back(first == last ? all[first] : all[first] + "-" + all[last]);
    }
    parts.push_back(all.size() == 1 ? prefix + all[0]
                                    : fmt::format("{}[{}]", prefix, fmt::join(ranges, ",")));
  }
  return fmt::format("{}", fmt::join(parts, ","));
}

CoreUse core_use() {
  const CoreTime before = core_time();
  std::this_thread::sleep_for(std::chrono::milliseconds(330));
  const CoreTime after = core_time();
  const double all = after.all - before.all, cores = std::thread::hardware_concurrency();
  const double busy = all > 0 ? cores * (after.busy - before.busy) / all : 0;
  return {busy, cores - busy};
}

}  // namespace lockstep::scaling
