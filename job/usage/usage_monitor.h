// Watches the resources of a run, under `lockstep train` and `lockstep run` alike.
//
// The lowest rank of each node has a thread that samples the node and writes its record. The thread warns if
// memory grows towards the limit, and requests a graceful stop shortly before that. The nodes communicate
// only at the start and at the end; a stop request travels like a signal to that rank.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <mutex>
#include <optional>
#include <set>
#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "core/system/watchdog.h"
#include "job/usage/memory_growth.h"
#include "job/usage/node_sampler.h"
#include "job/usage/usage_summary.h"

namespace lockstep::trainer {

struct UsageOptions {
  double memory_gib = 0;                         ///< run.memory_gib
  bool may_stop = true;                          ///< run.memory_stop
  std::function<void(const std::string&)> warn;  ///< called on the monitor's thread
};

/// The state from which the run would resume after a stop.
enum class StopSaves : std::uint8_t {
  nothing,
  earlier_step,  ///< the script has saved in this launch, but does not save on request
  current_step,
};

class UsageMonitor {
 public:
  /// Collective. Starts sampling.
  UsageMonitor(comm::Control& control, UsageOptions options);

  /// Collective. Starts writing to the run directory, which rank 0 must have locked.
  void record_in(const std::string& run, comm::Control& control);
  /// Collective. `gpu` is the UUID or another unique name of this rank's GPU, or empty.
  void share_gpu(const std::string& gpu, comm::Control& control);
  /// Records the current step and what a stop would save. Thread-safe, like wants_stop().
  void set_progress(std::int64_t step, StopSaves saves) noexcept {
    step_ = step;
    saves_ = saves;
  }
  [[nodiscard]] bool wants_stop() const noexcept { return wants_stop_; }

  /// Collective. Ends the sampling. On rank 0, it returns the usage lines for the end of the run. There are
  /// none if the ranks have stopped for lack of memory and will be relaunched.
  [[nodiscard]] UsageLines finish(comm::Control& control, const JobEnd& end, const std::string& stop_reason);

 private:
  void watch(Watchdog& self);
  /// Warns once if memory grows towards the limit. Returns the seconds within which the next sample is
  /// needed.
  [[nodiscard]] double check_growth(const MemorySample& sample);
  void request_stop(const MemorySample& sample, const MemoryGrowth& growth);
  void write_if_due(const MemorySample& sample);
  void write(bool ended);

  UsageOptions options_;
  int rank_;
  std::set<int> ranks_of_node_;
  double write_every_s_ = 0;
  std::atomic<std::int64_t> step_{0};
  std::atomic<StopSaves> saves_{StopSaves::nothing};
  std::atomic<bool> wants_stop_{false};

  std::mutex mutex_;  ///< protects the following
  std::string run_;
  std::optional<NodeSampler> sampler_;  ///< only on the lowest rank of a node
  std::set<std::string> gpus_;
  GrowthDetector detector_;
  std::int64_t limit_ = 0;     ///< the memory limit to which the detector's samples refer
  double stop_at_;             ///< the fraction of the limit at which a stop is requested
  double first_fraction_ = 0;  ///< the used fraction of the limit in the first sample after a step
  bool has_warned_ = false, has_decided_ = false, has_written_kill_ = false;
  double next_write_s_ = 0, next_energy_s_ = 0, written_fraction_ = 0;
  std::optional<Watchdog> thread_;
};

/// Returns explain_kill() for a worker on this node, in the run that this process monitors. It waits for the
/// next sample.
[[nodiscard]] std::string explain_killed_worker(int process);

}  // namespace lockstep::trainer
