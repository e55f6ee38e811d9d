#include "job/usage/node_sampler.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

#include "core/system/gpu_inventory.h"
#include "core/system/host_clock.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/nvml.h"

namespace lockstep::trainer {

namespace {

/// The fraction of the time that regular page table walks may take. Early walks have a second budget of the
/// same size. A walk blocks the mmap() calls of a rank, and all nodes wait for that rank, so the nodes share
/// these budgets.
constexpr double kWalkShare = 0.001;
constexpr double kFreeEarlyWalks_s = 0.25;
/// An early walk is made if a worker has started, or if memory use exceeds its previous peak by this
/// fraction.
constexpr double kWalkAfterRise = 0.02;
/// Above this fraction of its limit, a node may use the whole budget for early walks, because they decide
/// whether the run stops.
constexpr double kNearLimit = 0.8;
constexpr double kChooseLimitEvery_s = 30;
constexpr double kKeepAfterKill_s = 60;
constexpr std::size_t kMostHistoryPoints = 128, kMostRecordedProcesses = 32;

}  // namespace

NodeSampler::NodeSampler(const std::map<int, int>& ranks, std::int64_t declared_bytes,
                         const std::string& launch)
    : family_(ranks),
      nodes_(std::max(1, read_launch().ranks / std::max(1, static_cast<int>(ranks.size())))),
      declared_bytes_(declared_bytes),
      requested_bytes_(read_node_request().memory_bytes),
      began_s_(now_s() - process_age_s()),
      first_gpu_energies_j_(gpus_are_hidden() ? std::map<std::string, double>() : gpu_energies_j()) {
  const SlurmJob job = read_slurm_job().value_or(SlurmJob());
  const char* const command = environment_variable(kCommandVariable);
  const NodeRequest request = read_node_request();
  record_.launch = launch;
  record_.job = job.id;
  record_.start = job.restarts;
  record_.command = command != nullptr ? command : "";
  record_.host = this_host();
  record_.ranks = static_cast<int>(ranks.size());
  record_.cores = request.cores > 0 ? request.cores : family_.cores();
  record_.gpus = request.gpus;
  record_.began_s = process_start_s();
  record_.oom_kills_before = oom_kill_count();
}

/// Reads the gauge of the tightest memory limit. The limit is chosen again periodically, because other jobs
/// come and go. Only a clearly tighter limit replaces the current one, because a change interrupts the series
/// of samples.
GaugeReading NodeSampler::read_gauge() {
  if (now_s() >= next_choice_s_) {
    const bool is_first = next_choice_s_ == 0;
    const auto is_tighter = [&](std::int64_t headroom, std::int64_t than) {
      return static_cast<double>(headroom) < (is_first ? 1 : 0.8) * static_cast<double>(than);
    };
    next_choice_s_ = now_s() + kChooseLimitEvery_s;
    if (const MemoryGauge other = tightest_gauge(); is_tighter(other.headroom(), gauge_.headroom()))
      gauge_ = other;
    const std::int64_t declared_headroom = declared_bytes_ - record_.last.ranks - record_.last.workers;
    // The first choice compares whole limits, because the job's own memory use is not known yet.
    const std::int64_t headroom =
        is_first && gauge_.kind != MemoryGauge::Kind::machine ? gauge_.limit : gauge_.headroom();
    uses_declared_ = declared_bytes_ > 0 && (uses_declared_ ? !is_tighter(headroom, declared_headroom)
                                                            : is_tighter(declared_headroom, headroom));
  }
  return gauge_.read();
}

bool NodeSampler::should_walk(const FamilyReading& family, const GaugeReading& gauge) {
  const auto limit = static_cast<double>(uses_declared_ ? declared_bytes_ : gauge_.limit);
  const bool has_risen = static_cast<double>(gauge.used - used_at_walk_) >= kWalkAfterRise * limit;
  const bool has_workers = std::ranges::any_of(family.processes, &ProcessMemory::worker);
  const int sharers = record_.last.fraction() > kNearLimit ? 1 : nodes_;
  const bool can_afford = early_walks_s_ * sharers < kFreeEarlyWalks_s + kWalkShare * (now_s() - began_s_);
  return now_s() >= next_walk_s_ || (has_workers && can_afford && (has_risen || family.has_new_worker));
}

MemorySample NodeSampler::combine(const FamilyReading& family, const GaugeReading& gauge) const {
  MemorySample sample;
  sample.time_s = now_s();
  sample.processes = family.processes;
  for (const ProcessMemory& each : sample.processes)
    (each.worker ? sample.workers : sample.ranks) += each.bytes;
  const bool is_machine = gauge_.kind == MemoryGauge::Kind::machine;
  sample.limited_by = uses_declared_ ? "run.memory_gib" : is_machine ? "machine" : "cgroup";
  sample.limit = uses_declared_ ? declared_bytes_ : gauge_.limit;
  // The machine's figure would include the shared memory of other users.
  sample.shared = uses_declared_ || is_machine ? family.shared : gauge.shared;
  sample.used = uses_declared_ ? sample.ranks + sample.workers + sample.shared : gauge.used;
  std::ranges::sort(sample.processes, std::greater(), &ProcessMemory::bytes);
  sample.processes.resize(std::min(sample.processes.size(), kMostRecordedProcesses));
  return sample;
}

void NodeSampler::record_times(const FamilyReading& family, std::int64_t step) {
  record_.seconds = now_s() - began_s_;
  record_.cpu_s = std::max(record_.cpu_s, family.cpu_s);
  if (step > 0 && training_began_s_ == 0) {
    training_began_s_ = now_s();
    cpu_before_training_s_ = record_.cpu_s;
  }
  if (const double training_s = now_s() - training_began_s_; training_began_s_ > 0 && training_s >= 1)
    record_.busy_cores = (record_.cpu_s - cpu_before_training_s_) / training_s;
}

void NodeSampler::record_memory(const FamilyReading& family, const MemorySample& sample) {
  // After a kill, the previous sample is kept, because it shows the memory use that caused the kill.
  const bool has_dropped =
      record_.last.fraction() > 0.8 && sample.fraction() < 0.95 * record_.last.fraction();
  if (family.has_lost_rank || family.has_lost_worker || has_dropped) {
    const bool is_oom = !record_.oom_killed && oom_kill_count() > record_.oom_kills_before;
    record_.oom_killed = record_.oom_killed || is_oom;
    if (is_oom) keep_last_until_s_ = std::max(keep_last_until_s_, now_s() + kKeepAfterKill_s);
    if (family.has_lost_rank) keep_last_until_s_ = std::numeric_limits<double>::infinity();
  }
  if (now_s() >= keep_last_until_s_) {
    record_.last = sample;
    record_.last.time_s = record_.began_s + record_.seconds;
    // The job has survived the kill.
    if (std::exchange(record_.oom_killed, false)) record_.oom_kills_before = oom_kill_count();
  }
  const std::int64_t bytes =
      sample.limited_by == "machine" ? sample.ranks + sample.workers + family.shared : sample.used;
  const std::int64_t with_spike = std::min(bytes + family.spike, sample.limit);
  record_.peak_bytes = std::max({record_.peak_bytes, bytes, with_spike});
  record_.available_bytes =
      requested_bytes_ > 0 && sample.limited_by == "machine" ? requested_bytes_ : sample.limit;

  auto& history = record_.history;  // keeps the highest value of each interval
  if (history.empty() || record_.seconds >= history.back().first + history_step_s_)
    history.emplace_back(std::round(10 * record_.seconds) / 10, bytes);
  history.back().second = std::max(history.back().second, bytes);
  if (history.size() < kMostHistoryPoints) return;
  for (std::size_t i = 0; i < history.size() / 2; ++i)
    history[i] = {history[2 * i].first, std::max(history[2 * i].second, history[2 * i + 1].second)};
  history.resize(history.size() / 2);
  history_step_s_ *= 2;
}

MemorySample NodeSampler::sample(std::int64_t step) {
  // The cost is smoothed, because the first sample reads every process of the machine.
  constexpr double kWeightOfNewCost = 0.1;
  const double start_s = cpu_time_s();
  FamilyReading family = family_.read();
  GaugeReading gauge = read_gauge();
  cost_s_ += kWeightOfNewCost * (cpu_time_s() - start_s - cost_s_);
  if (should_walk(family, gauge) && !family.has_lost_rank) {
    const double before_s = cpu_time_s();
    family_.walk();
    const FamilyReading corrected = family_.read();
    const double cost_s = cpu_time_s() - before_s;
    if (now_s() < next_walk_s_) early_walks_s_ += cost_s;
    next_walk_s_ = now_s() + cost_s * nodes_ / kWalkShare;
    family.processes = corrected.processes;
    family.shared = corrected.shared;
    family.has_lost_rank |= corrected.has_lost_rank;
    family.has_lost_worker |= corrected.has_lost_worker;
    gauge = gauge_.read();
    used_at_walk_ = std::max(used_at_walk_, gauge.used);
  }
  MemorySample sample = combine(family, gauge);
  sample.step = step;
  record_times(family, step);
  record_memory(family, sample);
  return sample;
}

void NodeSampler::read_energy(const std::set<std::string>& gpus) {
  if (const double joules = processors_.read(); joules >= 0) record_.cpu_energy_j = joules;
  record_.gpus = std::max(record_.gpus, static_cast<int>(gpus.size()));
  record_.gpu_energy_j = 0;
  if (gpus.empty()) return;
  const std::map<std::string, double> energies_j = gpu_energies_j();
  for (const std::string& gpu : gpus) {
    const auto now = energies_j.find(gpu_name(gpu));
    const auto first = first_gpu_energies_j_.find(gpu_name(gpu));
    const bool is_known = now != energies_j.end() && first != first_gpu_energies_j_.end();
    record_.gpu_energy_j += is_known ? now->second - first->second : kNotRecorded;
  }
}

}  // namespace lockstep::trainer
