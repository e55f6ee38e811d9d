#include "job/usage/memory_text.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "core/device/memory.h"
#include "core/system/host_name.h"
#include "core/system/memory_gauge.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

namespace {

template <class Number>
std::string memory_size(Number bytes) {
  return bytes_text(static_cast<std::size_t>(std::max<Number>(bytes, 0)));
}

struct OwnerText {
  const char* name;
  const char* advice;
};

/// The name of each MemoryOwner, and the usual cause of its growth.
constexpr OwnerText kOwnerTexts[] = {
    {"the ranks", "Look for tensors that are kept across steps, such as losses stored without .item()"},
    {"the loader workers",
     "A forked worker copies each Python object that it reads, so keep a dataset's lists in NumPy arrays; "
     "also look for a cache in the dataset, or use fewer workers"},
    {"shared memory",
     "Look for parts of batches that are kept without .clone(), and for files that are written to /dev/shm"},
    {"other processes", "Look for a process that was started together with the training"}};

std::string growth_rate_text(double bytes_per_s) {
  constexpr double kMiB = 1 << 20;
  if (bytes_per_s >= kMiB) return memory_size(bytes_per_s) + " per second";
  if (60 * bytes_per_s >= kMiB) return memory_size(60 * bytes_per_s) + " per minute";
  return memory_size(3600 * bytes_per_s) + " per hour";
}

std::string process_text(const ProcessMemory& each) {
  return fmt::format("{}rank {} (process {})", each.worker ? "a loader worker of " : "", each.rank,
                     each.process);
}

}  // namespace

std::string memory_use_text(const MemorySample& sample) {
  const std::string limit = sample.limited_by == "cgroup"    ? "the cgroup's limit"
                            : sample.limited_by == "machine" ? "the machine's memory"
                                                             : sample.limited_by;
  return fmt::format("{} of {} ({})", memory_size(sample.used), memory_size(sample.limit), limit);
}

std::string memory_parts_text(const MemorySample& sample) {
  return fmt::format("ranks {}, loader workers {}, shared memory {}, other {}", memory_size(sample.ranks),
                     memory_size(sample.workers), memory_size(sample.shared), memory_size(sample.other()));
}

std::string largest_process_text(const MemorySample& sample) {
  if (sample.processes.empty()) return "";
  return process_text(sample.processes.front()) + ", with " + memory_size(sample.processes.front().bytes);
}

std::string growth_text(const std::string& host, const MemorySample& now, const MemoryGrowth& growth) {
  const OwnerText& owner = kOwnerTexts[static_cast<std::size_t>(growth.owner)];
  const double left_s = std::max(0.0, static_cast<double>(now.limit - now.used) / growth.bytes_per_s);
  return fmt::format(
      "memory use on {} grows by {} ({} per step), mostly in {}. It is at {}, and will reach the limit in "
      "about {}. {}",
      host, growth_rate_text(growth.bytes_per_s), memory_size(growth.bytes_per_step), owner.name,
      memory_use_text(now), duration_text(left_s), owner.advice);
}

std::string kill_text(const UsageRecord& node, KilledProcess killed) {
  const MemorySample& last = node.last;
  const bool was_counted = node.oom_killed;
  const bool was_short = was_counted || last.fraction() >= 0.9;
  std::string text = was_counted ? "the kernel has killed a process for lack of memory"
                     : was_short ? "memory has probably run out"
                                 : "there is no sign that memory ran out";
  text += fmt::format(". The last sample on {}, after step {}, shows {} in use: {}", node.host, last.step,
                      memory_use_text(last), memory_parts_text(last));
  const auto victim = std::ranges::find_if(last.processes, [&](const ProcessMemory& each) {
    return killed.worker >= 0 ? each.process == killed.worker : !each.worker && each.rank == killed.rank;
  });
  if (victim != last.processes.end())
    text +=
        fmt::format(". The killed process, {}, had {}", process_text(*victim), memory_size(victim->bytes));
  if (victim != last.processes.begin()) text += ". The largest process was " + largest_process_text(last);
  if (!was_short) return text;
  if (last.fraction() < 0.9) text += ". The peak came too suddenly for a sample";
  return text + (node.job.empty() ? ". Provide more memory" : ". Raise --mem") +
         (last.workers + last.shared > last.ranks || killed.worker >= 0 ? ", or use fewer loader workers"
                                                                        : ", or use a smaller batch");
}

std::string explain_kill(const std::string& run, const std::string& host, KilledProcess killed) {
  std::optional<UsageRecord> node = read_node_usage(run, host);
  if (!node) return "";
  // The kernel's counter is read again, because the monitor may have died with the process before recording
  // the kill.
  if (host == this_host() && oom_kill_count() > node->oom_kills_before) node->oom_killed = true;
  return kill_text(*node, killed);
}

}  // namespace lockstep::trainer
