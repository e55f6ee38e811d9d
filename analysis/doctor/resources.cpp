#include "analysis/doctor/resources.h"

#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>

#include "core/device/memory.h"
#include "core/system/memory_gauge.h"
#include "trainer/external/torch_model.h"
#include "trainer/setup/placement.h"

namespace lockstep::doctor {
namespace {

constexpr std::int64_t kNoMemoryLimit = std::int64_t{1} << 60;

/// Whether the XDG directory `variable`, or else `in_home`, can be written or created.
bool can_write_home(const char* variable, const char* in_home) {
  const char* const own = environment_variable(variable);
  const char* const home = environment_variable("HOME");
  const bool is_set = own != nullptr && *own != '\0';
  if (!is_set && (home == nullptr || *home == '\0')) return false;
  std::error_code unknown;
  auto path = std::filesystem::absolute(is_set ? own : std::string(home) + in_home, unknown);
  while (path.has_relative_path() && !std::filesystem::exists(path, unknown)) path = path.parent_path();
  return ::access(path.c_str(), W_OK) == 0;
}

}  // namespace

std::int64_t cgroup_memory_limit(const std::string& root) {
  std::int64_t lowest = kNoMemoryLimit;
  for (const MemoryGauge& gauge : cgroup_gauges(root)) lowest = std::min(lowest, gauge.limit);
  return lowest == kNoMemoryLimit ? 0 : lowest;
}

Finding assess_memory(const std::vector<Answer<MemoryLimits>>& limits, const Places& places, bool large) {
  const auto text = [](std::int64_t bytes) { return bytes_text(static_cast<std::size_t>(bytes)); };
  Finding found{.value = "no memory limit"};
  std::int64_t lowest = kNoMemoryLimit;
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const MemoryLimits& own = limits[static_cast<std::size_t>(places.nodes.ranks_of(node).front())].facts;
    const std::string& host = places.host_of_node(node);
    if (large && own.address_space > 0)
      return {.state = State::note,
              .value = "virtual memory is limited to " + text(own.address_space) + " on " + host +
                       ", and PyTorch and CUDA reserve much more than they use",
              .cure = "remove `ulimit -v`; if the site sets VSizeFactor, raise --mem"};
    const std::int64_t per_rank = own.resident / places.nodes.size_of(node);
    if (per_rank == 0 || per_rank >= lowest) continue;
    lowest = per_rank;
    found.value = "limited to " + text(per_rank) + " per rank on " + host;
  }
  if (!large || lowest >= kMemoryPerRank) return found;
  found.state = State::note;
  found.limit = text(kMemoryPerRank) + " per rank";
  found.cure = "request more with --mem; data loader workers and files in /dev/shm count too";
  return found;
}

Finding check_memory(Job& job) {
  const auto limits = ask(job, CheckScope::nodes, [] {
    rlimit space{};
    const bool limited = ::getrlimit(RLIMIT_AS, &space) == 0 && space.rlim_cur != RLIM_INFINITY;
    return MemoryLimits{cgroup_memory_limit(), limited ? static_cast<std::int64_t>(space.rlim_cur) : 0};
  });
  const bool python = job.for_script || trainer::workload_of(job.config)->needs().python.has_value();
  return assess_memory(limits, job.places, python || trainer::wants_gpu(job.config));
}

Finding check_home(Job& job) {
  const auto writable = ask(job, CheckScope::nodes, [] {
    return can_write_home("XDG_STATE_HOME", "/.local/state") && can_write_home("XDG_CACHE_HOME", "/.cache");
  });
  for (int rank = 0; rank < job.places.ranks(); ++rank) {
    if (!job.places.is_node_leader(rank) || writable[static_cast<std::size_t>(rank)].facts) continue;
    return {
        .state = State::note,
        .value = "not writable on " + job.places.host(rank) + ", so bad nodes and caches are not kept",
        .cure = "export XDG_STATE_HOME and XDG_CACHE_HOME as writable shared directories before submitting"};
  }
  return {.value = "the state and cache directories are writable"};
}

}  // namespace lockstep::doctor
