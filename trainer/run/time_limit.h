// The job's time limit, and when a run must stop to write its final checkpoint in time. Only rank 0 knows the
// limit; the other ranks stop with it.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <string>

#include "core/config/options.h"
#include "core/system/launcher.h"
#include "trainer/report/progress.h"
#include "trainer/setup/duration.h"

namespace lockstep::trainer {

/// Step and save times of the slowest rank, which all other ranks wait for.
struct Pace {
  double step_s = 0;
  double save_s = 0;
};

class TimeLimit {
 public:
  using Clock = std::chrono::steady_clock;
  /// Clock::time_point::max(): no limit.
  explicit TimeLimit(Clock::time_point end) : end_(end) {}

  /// Seconds until the job ends; infinite without a limit.
  [[nodiscard]] double left_s() const;
  /// Reserves time for stopping: the steps in flight, a save in progress, and the final save.
  void plan_for(const Pace& pace) noexcept;
  /// Thread-safe. The reason to stop now, or empty while enough time remains.
  [[nodiscard]] std::string reached() const;
  /// Returns a note, once, when enough steps are timed to predict that the run will not finish in time.
  [[nodiscard]] std::string shortfall(const Progress& at, std::int64_t steps);

 private:
  Clock::time_point end_;
  Clock::time_point began_ = {};    ///< when `counted_from_` was done
  std::int64_t counted_from_ = -1;  ///< the first step of a process is warmup and is not timed
  std::atomic<double> needed_s_{0};
  bool warned_ = false;
};

/// The job's end time; call on rank 0 before MPI starts. It is the earlier of now + `run.time_limit` and
/// Slurm's limit (from the environment, or from the controller with a timeout of a few seconds). Returns
/// Clock::time_point::max() if there is no limit. Throws Fault::config for an invalid duration.
[[nodiscard]] TimeLimit::Clock::time_point job_end(const Options& run, const std::optional<SlurmJob>& job);

}  // namespace lockstep::trainer
