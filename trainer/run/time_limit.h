// The time that a batch system gives a job: when it is up, and when a run must stop so that its last
// checkpoint is on the disk before that. Rank 0 knows the end; the others stop with it.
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

/// How fast a run is, on its slowest rank: ranks wait for each other in steps and saves.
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
  /// What stopping takes: the steps on their way, a save that is being written, and the last one.
  void plan_for(const Pace& pace) noexcept;
  /// Any thread: why to stop now, or empty while there is time.
  [[nodiscard]] std::string reached() const;
  /// Once, after the steps that tell: a sentence for a run that needs more time than there is; else empty.
  [[nodiscard]] std::string shortfall(const Progress& at, std::int64_t steps);

 private:
  Clock::time_point end_;
  Clock::time_point began_ = {};    ///< when `counted_from_` was done
  std::int64_t counted_from_ = -1;  ///< the first step of a process says nothing about speed
  std::atomic<double> needed_s_{0};
  bool told_ = false;
};

/// When this job ends, for rank 0 and before MPI starts: the earlier of what `run.time_limit` allows from
/// here on and what Slurm says (its environment, else its controller, which is asked for a few seconds at
/// most). Clock::time_point::max() where nobody says. Throws Fault::config for a setting that is no duration.
[[nodiscard]] TimeLimit::Clock::time_point job_end(const Options& run, const std::optional<SlurmJob>& job);

}  // namespace lockstep::trainer
