// The supervisor's connection to the batch script (slurm/script/job.sh), which makes all calls to Slurm. The
// supervisor itself may run in a container, where Slurm's commands do not exist.
//
// A request is the line ">> NAME ARGUMENT...", and the script logs any other line. It replies with the
// command's output, then ">> CODE" and whichever of the flags "warned", "terminated" and "running" are set.
// Users store batch scripts, so the meaning of a request must never change.
#pragma once

#include <iosfwd>
#include <string>
#include <vector>

namespace lockstep::slurm {

struct ShellReply {
  int code = 0;
  std::vector<std::string> lines = {};
  bool is_unanswered = false;  ///< scontrol has not reached the controller
};

class BatchShell {
 public:
  BatchShell(std::istream& replies, std::ostream& requests) : replies_(replies), requests_(requests) {}

  /// Sends a request, and blocks until the script has replied. No argument may be empty or contain white
  /// space. Throws Fault::internal if the script has ended.
  ShellReply call(const std::string& name, const std::vector<std::string>& arguments = {});
  /// Runs scontrol, and repeats it while the controller is busy or unreachable, but not if the controller
  /// refuses the request. `patience_s` limits the sum of the pauses.
  ShellReply scontrol(const std::vector<std::string>& arguments, int patience_s = 15);
  void sleep(int seconds) { call("sleep", {std::to_string(seconds)}); }
  void log(const std::string& text);
  /// Makes the script exit with `code`, and waits until it has.
  void exit(int code);

  /// These return the flags of the last reply. warned: the time limit is near. terminated: the job was
  /// cancelled, preempted or has timed out. launcher_runs: the launcher has not exited.
  [[nodiscard]] bool warned() const noexcept { return warned_; }
  [[nodiscard]] bool terminated() const noexcept { return terminated_; }
  [[nodiscard]] bool launcher_runs() const noexcept { return launcher_runs_; }

 private:
  std::istream& replies_;
  std::ostream& requests_;
  bool warned_ = false;
  bool terminated_ = false;
  bool launcher_runs_ = false;
};

}  // namespace lockstep::slurm
