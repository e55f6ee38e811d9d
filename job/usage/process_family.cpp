#include "job/usage/process_family.h"

#include <dirent.h>
#include <sched.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <ctime>
#include <memory>
#include <sstream>
#include <utility>

#include "core/system/input_file.h"
#include "core/system/memory_gauge.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

namespace {

std::string process_file(int process, const char* name) {
  return "/proc/" + std::to_string(process) + "/" + name;
}

struct ProcessStat {
  int parent = 0;
  double cpu_s = 0;    ///< including the children that the process has waited for
  double began_s = 0;  ///< since the machine was booted
};

/// Reads /proc/PID/stat. The fields are numbered as in proc(5).
ProcessStat read_process_stat(int process) {
  constexpr int kParent = 4, kFirstTime = 14, kLastTime = 17, kStart = 22;
  std::ifstream file = open_if_regular(process_file(process, "stat"));
  std::string line;
  std::getline(file, line, '\0');
  std::istringstream fields(line.substr(line.rfind(')') + 1));
  const auto ticks_per_s = static_cast<double>(::sysconf(_SC_CLK_TCK));
  ProcessStat stat;
  std::string field;
  for (int index = 3; index <= kStart && fields >> field; ++index) {
    const double number = std::strtod(field.c_str(), nullptr);
    if (index == kParent) stat.parent = static_cast<int>(number);
    if (index >= kFirstTime && index <= kLastTime) stat.cpu_s += number / ticks_per_s;
    if (index == kStart) stat.began_s = number / ticks_per_s;
  }
  return stat;
}

}  // namespace

double process_age_s() {
  timespec now{};
  ::clock_gettime(CLOCK_BOOTTIME, &now);
  const double uptime_s = static_cast<double>(now.tv_sec) + 1e-9 * static_cast<double>(now.tv_nsec);
  return std::max(0.0, uptime_s - read_process_stat(::getpid()).began_s);
}

double process_start_s() { return unix_time_s() - process_age_s(); }

ProcessFamily::ProcessFamily(const std::map<int, int>& ranks) {
  for (const auto& [process, rank] : ranks) members_[process] = {.rank = rank};
}

/// Finds new descendants of the ranks by listing /proc. Not every kernel has /proc/PID/task/TID/children, and
/// using it would take one read per thread.
void ProcessFamily::find_workers() {
  const std::unique_ptr<DIR, int (*)(DIR*)> directory(::opendir("/proc"), ::closedir);
  if (!directory) return;
  std::map<int, int> parents;
  std::vector<int> fresh;
  while (const dirent* const entry = ::readdir(directory.get())) {
    const auto process = static_cast<int>(std::strtol(entry->d_name, nullptr, 10));
    if (process <= 0) continue;
    auto known = parents_.extract(process);
    if (known.empty()) fresh.push_back(process);
    parents[process] = known.empty() ? read_process_stat(process).parent : known.mapped();
  }
  parents_ = std::move(parents);
  const auto adopt = [&](int process) {
    const auto parent = members_.find(parents_[process]);
    if (parent == members_.end()) return false;
    members_.insert({process, {.rank = parent->second.rank, .is_worker = true}});
    return true;
  };
  while (std::erase_if(fresh, adopt) > 0) continue;  // a child may be listed before its parent
}

/// Reads the counters of one process and adds them to `reading`. Returns false if the process has ended.
bool ProcessFamily::update(int process, Member& member, FamilyReading& reading) {
  KernelCounters status =
      read_kernel_counters(process_file(process, "status"), {"VmHWM", "VmRSS", "RssAnon", "RssShmem"});
  if (!status.contains("VmRSS")) return false;
  if (status["VmHWM"] > member.peak)
    reading.spike = std::max(reading.spike, status["VmHWM"] - std::max(status["VmRSS"], member.resident));
  member.peak = status["VmHWM"];
  member.resident = status["VmRSS"];
  member.anonymous = status["RssAnon"];
  member.shared = status["RssShmem"];
  if (std::exchange(member.is_new, false) && member.is_worker) {
    member.anonymous_of_others = member.anonymous;
    member.shared_of_others = member.shared;
    reading.has_new_worker = true;
  }
  const std::int64_t own = std::max<std::int64_t>(0, member.anonymous - member.anonymous_of_others);
  reading.processes.push_back({process, member.rank, member.is_worker, own});
  reading.shared += std::max<std::int64_t>(0, member.shared - member.shared_of_others);
  reading.cpu_s += read_process_stat(process).cpu_s;
  return true;
}

FamilyReading ProcessFamily::read() {
  find_workers();
  FamilyReading reading;
  for (auto member = members_.begin(); member != members_.end();) {
    const bool lives = update(member->first, member->second, reading);
    if (!lives) (member->second.is_worker ? reading.has_lost_worker : reading.has_lost_rank) = true;
    member = lives ? std::next(member) : members_.erase(member);
  }
  return reading;
}

/// Measures how much memory each worker adds to its rank. A worker's proportional set size (PSS) includes
/// shares of pages that are already charged to its rank, so these are deducted. Before Linux 5.3, PSS is not
/// divided by kind, and only a worker's private pages count.
void ProcessFamily::walk() {
  std::map<int, double> shares_of_workers, lent_by_rank;  // by rank
  // Each worker's private bytes, and its share of shared pages.
  std::map<int, std::pair<std::int64_t, double>> workers;
  for (auto& [process, member] : members_) {
    KernelCounters sizes = read_kernel_counters(process_file(process, "smaps_rollup"));
    if (sizes.empty()) continue;
    const bool has_kinds = sizes.contains("Pss_Anon");
    if (has_kinds) member.shared_of_others = member.shared - sizes["Pss_Shmem"];
    const std::int64_t own = std::min(sizes["Private_Dirty"], sizes[has_kinds ? "Pss_Anon" : "Anonymous"]);
    if (member.is_worker) {
      workers[process] = {own, has_kinds ? static_cast<double>(sizes["Pss_Anon"] - own) : 0};
      shares_of_workers[member.rank] += workers[process].second;
    } else {
      lent_by_rank[member.rank] = static_cast<double>(sizes["Anonymous"] - sizes["Pss_Anon"]);
    }
  }
  for (const auto& [process, sizes] : workers) {
    Member& member = members_[process];
    const double kept = 1 - lent_by_rank[member.rank] / std::max(1.0, shares_of_workers[member.rank]);
    const auto own = sizes.first + static_cast<std::int64_t>(sizes.second * std::max(0.0, kept));
    member.anonymous_of_others = member.anonymous - own;
  }
}

int ProcessFamily::cores() const {
  cpu_set_t all, own;
  CPU_ZERO(&all);
  for (const auto& [process, member] : members_)
    if (::sched_getaffinity(process, sizeof own, &own) == 0) CPU_OR(&all, &all, &own);
  return CPU_COUNT(&all);
}

}  // namespace lockstep::trainer
