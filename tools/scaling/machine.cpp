#include "tools/scaling/machine.h"

#include <spdlog/fmt/fmt.h>
#include <sys/utsname.h>
#include <unistd.h>

#include <chrono>
#include <fstream>
#include <thread>

#include "core/system/host_name.h"

namespace lockstep::scaling {

namespace {

/// "AMD EPYC 9654 96-Core Processor", as Linux calls it.
std::string processor() {
  std::ifstream file("/proc/cpuinfo");
  for (std::string line; std::getline(file, line);)
    if (line.starts_with("model name") && line.find(": ") != std::string::npos)
      return line.substr(line.find(": ") + 2);
  return "processors of unknown kind";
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

std::vector<std::string> host_facts() {
  utsname system{};
  ::uname(&system);
  const double bytes =
      static_cast<double>(::sysconf(_SC_PHYS_PAGES)) * static_cast<double>(::sysconf(_SC_PAGESIZE));
  return {fmt::format("host {}: {} cores, {}, {:.0f} GiB of memory, {} {}", this_host(),
                      std::thread::hardware_concurrency(), processor(), bytes / (1 << 30), system.sysname,
                      system.release)};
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
