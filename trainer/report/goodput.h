// Restarts, lost steps and goodput of a run. launches.jsonl has one line per launch of the ranks. Rank 0
// updates its line in place, so the record is current even if the process is killed.
#pragma once

#include <cstdint>
#include <fstream>
#include <string>
#include <vector>

namespace lockstep::trainer {

struct LaunchRecord {
  double began_s = 0;  ///< Unix time at which the process started
  double seconds = 0;
  double useful_s = 0;  ///< in steps and evaluations
  std::int64_t first_step = 0, last_step = 0;
  std::string allocation = {};  ///< Slurm job ID and restart count
  bool relaunch = false;        ///< started by the batch script after a failure
};

struct Goodput {
  std::int64_t restarts = 0;
  std::int64_t lost_steps = 0;  ///< completed, but not in the checkpoint from which the run resumed
  /// Useful time that was not lost, over the time of all launches and of the gaps before relaunches.
  double fraction = 0;
};

[[nodiscard]] Goodput goodput_of(const std::vector<LaunchRecord>& launches);

/// Write errors are ignored: they cost only the statistics.
class LaunchLog {
 public:
  /// `startup_s`: how long this process has been running.
  LaunchLog(const std::string& directory, std::int64_t first_step, double startup_s);
  LaunchLog(const LaunchLog&) = delete;
  LaunchLog& operator=(const LaunchLog&) = delete;
  ~LaunchLog() { write(); }

  /// Records a step or an evaluation that took `seconds` and left `done` steps complete.
  void add(std::int64_t done, double seconds);
  [[nodiscard]] Goodput goodput();

 private:
  void write() noexcept;

  std::vector<LaunchRecord> launches_;  ///< the last is this one
  double began_s_;                      ///< by now_s()
  std::fstream file_;
  std::streamoff offset_ = 0;
};

}  // namespace lockstep::trainer
