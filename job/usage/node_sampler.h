// Samples the memory, CPU time and energy of one node's ranks into a UsageRecord.
//
// The cost of a sample grows with the processes of the node, and the cost of a page table walk
// (process_family.h) with their memory. So both are timed, and repeated only as often as a fixed share of one
// core allows.
#pragma once

#include <map>
#include <set>
#include <string>

#include "core/device/energy.h"
#include "core/system/memory_gauge.h"
#include "job/usage/process_family.h"

namespace lockstep::trainer {

class NodeSampler {
 public:
  /// `ranks` maps process IDs to ranks. `declared_bytes` is the limit run.memory_gib, or 0.
  NodeSampler(const std::map<int, int>& ranks, std::int64_t declared_bytes, const std::string& launch);

  /// Takes a sample, updates record(), and returns the sample. Its time is on the clock of now_s().
  [[nodiscard]] MemorySample sample(std::int64_t step);
  /// Updates the energy in record(). This is slower than sample(). `gpus` are the GPUs that the ranks use.
  void read_energy(const std::set<std::string>& gpus);
  /// Returns the CPU time that a recent sample took, without a page table walk.
  [[nodiscard]] double cost_s() const noexcept { return cost_s_; }
  [[nodiscard]] const UsageRecord& record() const noexcept { return record_; }

 private:
  [[nodiscard]] GaugeReading read_gauge();
  [[nodiscard]] bool should_walk(const FamilyReading& family, const GaugeReading& gauge);
  [[nodiscard]] MemorySample combine(const FamilyReading& family, const GaugeReading& gauge) const;
  void record_times(const FamilyReading& family, std::int64_t step);
  void record_memory(const FamilyReading& family, const MemorySample& sample);

  ProcessFamily family_;
  int nodes_;  ///< the nodes of the job, estimated from the ranks
  std::int64_t declared_bytes_;
  std::int64_t requested_bytes_;  ///< the memory requested from Slurm, which may not enforce it
  MemoryGauge gauge_ = tightest_gauge();
  bool uses_declared_ = false;
  UsageRecord record_;
  double began_s_;  ///< like the following times, on the clock of now_s()
  double next_choice_s_ = 0;

  double cost_s_ = 0;
  double next_walk_s_ = 0, early_walks_s_ = 0;
  std::int64_t used_at_walk_ = 0;  ///< the peak use at a walk; a rise above it starts the next walk

  double training_began_s_ = 0, cpu_before_training_s_ = 0;
  double keep_last_until_s_ = 0;
  double history_step_s_ = 1;
  ProcessorEnergy processors_;
  std::map<std::string, double> first_gpu_energies_j_;
};

}  // namespace lockstep::trainer
