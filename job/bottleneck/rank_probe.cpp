#include "job/bottleneck/rank_probe.h"

#include <sched.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <string_view>
#include <utility>

#include "core/random.h"
#include "core/system/host_clock.h"
#include "core/system/nvml.h"

namespace lockstep::trainer {

void RankProbe::measure(RankSetup& setup, const std::string& gpu) {
  std::map<std::string, ThreadTimes> threads;
  ThreadTimes busiest;
  cpu_set_t cores{};  // of all threads, because OMP_PROC_BIND pins each to its own
  std::error_code gone;
  for (std::filesystem::directory_iterator task("/proc/self/task", gone), end; !gone && task != end;
       task.increment(gone)) {
    const std::string id = task->path().filename();
    if (cpu_set_t own; ::sched_getaffinity(std::stoi(id), sizeof own, &own) == 0)
      CPU_OR(&cores, &cores, &own);
    ThreadTimes now;
    if (!(std::ifstream(task->path() / "schedstat") >> now.running_ns >> now.ready_ns)) continue;
    const ThreadTimes before = threads_[id];
    if (now.running_ns - before.running_ns > busiest.running_ns)
      busiest = {now.running_ns - before.running_ns, now.ready_ns - before.ready_ns};
    threads[id] = now;
  }
  threads_ = std::move(threads);
  const double last_s = std::exchange(measured_s_, now_s());
  if (substitute_clock != nullptr) busiest = {};  // the kernel's times do not follow a test's clock
  setup.preempted =
      static_cast<float>(std::clamp(1e-9 * busiest.ready_ns / (measured_s_ - last_s), 0.0, 1.0));
  setup.cores = CPU_COUNT(&cores);
  setup.core_set = name_hash(std::string_view(reinterpret_cast<const char*>(&cores), sizeof cores));
  if (gpu.empty()) return;
  const GpuLoad load = gpu_load(gpu);
  setup.gpu_utilisation = static_cast<float>(load.utilisation);
  setup.throttling = load.throttling;
}

}  // namespace lockstep::trainer
