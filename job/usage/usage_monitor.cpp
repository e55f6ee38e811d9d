#include "job/usage/usage_monitor.h"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <random>
#include <thread>
#include <utility>

#include "core/random.h"
#include "core/system/host_clock.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "job/files/run_lock.h"
#include "job/usage/memory_text.h"

namespace lockstep::trainer {

namespace {

/// A stop is requested at this fraction of the limit. A run that levels off at 90 % must not be stopped.
constexpr double kStopAtFraction = 0.92;
/// The fraction if an earlier launch was killed, which shows that kStopAtFraction was too late, for example
/// because saving needs memory too.
constexpr double kStopAfterKillAtFraction = 0.75;

/// Samples take at most this share of one core, except in the last seconds before a stop.
constexpr double kSampleShare = 0.002;
constexpr double kSampleEvery_s = 0.25, kFastestSampling_s = 0.05;
/// The shared file system gets at most this many regular writes per second from all nodes.
constexpr double kWriteEvery_s = 5, kWritesPerSecond = 10;
constexpr double kReadEnergyEvery_s = 20;  // a counter can wrap around within minutes

/// Returns the ID of this process's PID namespace. Ranks in different containers may not see each other's
/// processes.
std::int64_t process_namespace_id() {
  struct stat space {};
  ::stat("/proc/self/ns/pid", &space);
  return static_cast<std::int64_t>(name_hash(this_host() + " " + std::to_string(space.st_ino)));
}

/// Returns whether a supervisor would relaunch the ranks after a stop. A Slurm job sets LOCKSTEP_RELAUNCH,
/// but not kMaxRestartsVariable.
bool would_be_relaunched() {
  const char* const most = environment_variable(kMaxRestartsVariable);
  if (most != nullptr) return relaunch_count() < std::strtol(most, nullptr, 10);
  return environment_variable("LOCKSTEP_RELAUNCH") != nullptr;
}

std::string& monitored_run() {
  static std::string run;
  return run;
}

}  // namespace

UsageMonitor::UsageMonitor(comm::Control& control, UsageOptions options)
    : options_(std::move(options)), rank_(control.rank()), stop_at_(kStopAtFraction) {
  const std::string launch = control.broadcast(std::to_string(std::random_device()()));
  const std::int64_t own = process_namespace_id();
  const std::vector<std::int64_t> nodes = control.gather(own), processes = control.gather(::getpid());
  std::map<int, int> ranks;
  for (std::size_t rank = 0; rank < nodes.size(); ++rank) {
    if (nodes[rank] != own) continue;
    ranks_of_node_.insert(static_cast<int>(rank));
    ranks.emplace(static_cast<int>(processes[rank]), static_cast<int>(rank));
  }
  if (rank_ != *ranks_of_node_.begin()) return;
  const double node_count = control.size() / static_cast<double>(ranks_of_node_.size());
  write_every_s_ = rank_ == 0 ? kWriteEvery_s : std::max(kWriteEvery_s, node_count / kWritesPerSecond);
  sampler_.emplace(ranks, static_cast<std::int64_t>(options_.memory_gib * (1 << 30)), launch);
  static_cast<void>(sampler_->sample(0));
  thread_.emplace("usage", [this](Watchdog& self) { watch(self); });
}

void UsageMonitor::record_in(const std::string& run, comm::Control& control) {
  std::int64_t killed_at = 0;  // the highest limit at which any launch of this run was killed
  if (rank_ == 0) {
    archive_usage(run);
    for (const UsageRecord& launch : read_usage(run))
      if (launch.ran_out_of_memory()) killed_at = std::max(killed_at, launch.last.limit);
  }
  const double fatal_limit = control.maximum(static_cast<double>(killed_at));
  const std::lock_guard lock(mutex_);
  // The path is absolute because the user's code may change the working directory.
  monitored_run() = run_ = std::filesystem::absolute(run);
  if (!sampler_) return;
  if (static_cast<double>(sampler_->record().last.limit) <= fatal_limit) stop_at_ = kStopAfterKillAtFraction;
  write(false);
}

void UsageMonitor::share_gpu(const std::string& gpu, comm::Control& control) {
  if (!control.any(!gpu.empty())) return;
  const std::vector<std::string> gpus = control.gather(gpu);
  const std::lock_guard lock(mutex_);
  for (const int rank : ranks_of_node_)
    if (const std::string& each = gpus[static_cast<std::size_t>(rank)]; !each.empty()) gpus_.insert(each);
}

void UsageMonitor::watch(Watchdog& self) {
  for (double pause_s = kSampleEvery_s; self.sleep(std::chrono::duration<double>(pause_s));) {
    const std::lock_guard lock(mutex_);
    try {
      const MemorySample sample = sampler_->sample(step_);
      pause_s = std::min(std::max(kSampleEvery_s, sampler_->cost_s() / kSampleShare), check_growth(sample));
      write_if_due(sample);
    } catch (const std::exception&) {  // memory may be short, and the training does not depend on a sample
      pause_s = kSampleEvery_s;
    }
  }
}

double UsageMonitor::check_growth(const MemorySample& sample) {
  constexpr double kNoHurry_s = 60;
  if (std::exchange(limit_, sample.limit) != sample.limit) detector_ = {};
  detector_.add(sample);
  if (sample.step >= 1 && first_fraction_ == 0) first_fraction_ = sample.fraction();
  // The headroom has a lower bound, because close to the limit the smallest rise would count as growth.
  const std::int64_t headroom = std::max(sample.limit - sample.used, sample.limit / 32);
  const std::optional<MemoryGrowth> growth = detector_.growth(headroom);
  // Growth of other processes is ignored if the limit is the whole machine, which other users may share.
  if (!growth || (growth->owner == MemoryOwner::other && sample.limited_by == "machine")) return kNoHurry_s;
  if (!std::exchange(has_warned_, true)) options_.warn(growth_text(this_host(), sample, *growth));
  if (has_decided_ && (wants_stop_ || saves_ == StopSaves::nothing)) return kNoHurry_s;
  const double left_s =
      (stop_at_ - sample.fraction()) * static_cast<double>(sample.limit) / growth->bytes_per_s;
  if (left_s > 0) return std::max(kFastestSampling_s, left_s / 2);
  request_stop(sample, *growth);
  return kNoHurry_s;
}

void UsageMonitor::request_stop(const MemorySample& sample, const MemoryGrowth& growth) {
  const bool relaunches = would_be_relaunched();
  const char* obstacle = nullptr;
  if (!options_.may_stop)
    obstacle = "run.memory_stop is false";
  else if (growth.owner == MemoryOwner::other)
    obstacle = "a relaunch would not free that memory";
  else if (relaunches && first_fraction_ >= kStopAtFraction)
    obstacle = "it was as high at the first step, so a relaunch would not help";
  else if (saves_ == StopSaves::nothing || (saves_ == StopSaves::earlier_step && !relaunches))
    obstacle =
        "the script is not known to save on a stop; let it save when lockstep.should_stop() returns True, or "
        "set run.memory_stop=true if its signal handler saves";
  const std::string state = "memory use on " + this_host() + " has reached " + memory_use_text(sample);
  const bool is_repeated = std::exchange(has_decided_, true);
  if (obstacle != nullptr) {
    if (!is_repeated) options_.warn(state + ". The run is not stopped, because " + obstacle);
    return;
  }
  options_.warn(state + ": stopping gracefully, as on SIGUSR1, " +
                (relaunches ? "to relaunch the ranks"
                            : "before a process is killed. With --max-restarts N, the ranks are relaunched"));
  wants_stop_ = true;
}

/// Writes the node's record if it is due. Near the limit, each rise is written at once, because the process
/// may be killed before the next sample.
void UsageMonitor::write_if_due(const MemorySample& sample) {
  const bool has_risen = sample.fraction() >= std::max(0.5, written_fraction_ + 0.02);
  const bool is_kill = sampler_->record().oom_killed;
  const bool is_new_kill = is_kill && !has_written_kill_;
  has_written_kill_ = is_kill;
  if (has_risen) written_fraction_ = sample.fraction();
  if (has_risen || is_new_kill || now_s() >= next_write_s_) write(false);
}

void UsageMonitor::write(bool ended) {
  if (ended || now_s() >= next_energy_s_) {
    sampler_->read_energy(gpus_);
    next_energy_s_ = now_s() + kReadEnergyEvery_s;
  }
  next_write_s_ = now_s() + write_every_s_;
  if (run_.empty()) return;
  UsageRecord record = sampler_->record();
  record.ended = ended;
  write_node_usage(run_, rank_, record);
}

UsageLines UsageMonitor::finish(comm::Control& control, const JobEnd& end, const std::string& stop_reason) {
  if (sampler_) {
    thread_->stop();
    static_cast<void>(sampler_->sample(step_));
    write(true);
  }
  control.barrier();
  if (rank_ != 0 || (stop_reason == kMemoryStopReason && would_be_relaunched())) return {};
  return final_usage_lines(run_, end);
}

std::string explain_killed_worker(int process) {
  if (monitored_run().empty()) return "";
  std::this_thread::sleep_for(std::chrono::duration<double>(2 * kSampleEvery_s));
  return explain_kill(monitored_run(), this_host(), {.worker = process});
}

}  // namespace lockstep::trainer
