// A training run together with its run directory: the lock, the logs and outcome.json. `lockstep train` and
// lockstep_train() differ only in how they get the config and report errors.
#pragma once

#include <atomic>
#include <chrono>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "comm/collectives.h"
#include "job/files/run_lock.h"
#include "job/usage/usage_monitor.h"
#include "trainer/run/training.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

struct JobOptions {
  std::string directory;  ///< empty: runs/<name>-<number>
  std::string name;
  TrainingOptions training;     ///< the job sets `run_directory` and `status`
  bool quiet = false;           ///< nothing is printed
  bool monitors_usage = false;  ///< run a UsageMonitor, which attributes the whole process to the job
  std::function<void()> after_setup = [] {};
  /// Called on every rank with the number of finished steps.
  std::function<void(std::int64_t)> after_step = [](std::int64_t) {};
  /// Called from another thread of rank 0 when another job takes over the directory. If it returns, run()
  /// throws Fault::busy there after the current step, without saving.
  std::function<void()> on_lock_loss = [] {};
};

/// Holds the lock on the run directory until it is destroyed.
class TrainingJob {
 public:
  explicit TrainingJob(JobOptions options);

  /// Collective; call once. A run that is rejected leaves no directory, and a finished one is not changed.
  [[nodiscard]] Outcome run(const Config& given, comm::World& world, std::unique_ptr<Workload> workload);
  /// Call from a catch clause. Records the error in outcome.json, if the directory is this job's.
  /// Returns false if another rank has recorded an earlier one.
  bool record_failure(comm::World& world) noexcept;
  /// Empty until the job has locked it.
  [[nodiscard]] const std::string& directory() const noexcept { return options_.training.run_directory; }

 private:
  [[nodiscard]] FailureHooks failure_hooks(comm::World& world);
  void start_monitor(const Config& config, comm::Control& control);
  void mark_running(const std::string& locked) const;
  [[nodiscard]] std::string lock_existing(comm::Control& control);
  [[nodiscard]] std::string create_directory(const Config& config, comm::Control& control);
  [[nodiscard]] Outcome stop_before_start(const std::string& reason, int rank) const;
  [[nodiscard]] std::int64_t finished_after(const RunContext& run) const;
  [[nodiscard]] std::unique_ptr<RunLog> open_log(const Config& config, int rank,
                                                 std::chrono::system_clock::time_point data_opened) const;

  JobOptions options_;
  RunStatus status_;
  std::string launch_;  ///< random, and the same on all ranks
  bool failed_first_ = false;
  std::atomic<bool> lock_lost_{false};
  RunLock lock_;
  std::optional<UsageMonitor> usage_;
};

}  // namespace lockstep::trainer
