// The wrapper of a rank in a Slurm job. It communicates with the job's supervisor through files, because the
// launcher may hang. The *exit file* gets the first non-zero exit code, which a launcher that tolerates
// failures does not report. The stop file (job/files/stop_file.h) has the same name plus ".stop".
#pragma once

#include <filesystem>
#include <istream>
#include <string>
#include <utility>
#include <vector>

namespace lockstep::launch {

/// Returns the arguments of `lockstep` that run `command` in such a wrapper.
[[nodiscard]] std::vector<std::string> job_wrapper_arguments(const std::string& exit_file,
                                                             const std::vector<std::string>& command);

class JobRank {
 public:
  explicit JobRank(std::string exit_file) : exit_file_(std::move(exit_file)) {}

  /// Sets the signal dispositions and the stop file of the rank. Call it in the child process, before exec().
  void prepare_rank() const;
  /// Writes a stop signal to the stop file, which rank 0 polls. With proctrack/cgroup, Slurm signals only the
  /// wrapper, and a container runtime may not forward the signal to the rank.
  void record_signal(int number) const;
  /// Records the rank's exit code, and returns the code that the wrapper should exit with. May wait for other
  /// ranks to save.
  [[nodiscard]] int finish(int code) const;
  /// Returns whether a checkpoint can still be rescued, and fewer than `ranks` wrappers have finished.
  [[nodiscard]] bool another_rank_may_save(int ranks) const;

 private:
  std::string exit_file_;
};

/// Returns whether the kernel has killed a process of this job step for lack of memory. `groups` is the
/// content of /proc/self/cgroup, and `root` is where cgroups are mounted.
[[nodiscard]] bool exceeded_memory_limit(std::istream& groups, const std::filesystem::path& root);

}  // namespace lockstep::launch
