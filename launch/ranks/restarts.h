// The launches of a training command with -n. With --max-restarts, the state machine of a Slurm job
// (launch/relaunch/job_machine.h) decides whether the ranks are launched again.
#pragma once

#include <string>
#include <vector>

#include "launch/ranks/launch_command.h"

namespace lockstep::launch {

struct TrainingCommand {
  int max_restarts = 0;
  std::string run_directory = {};  ///< empty: the ranks create one in runs/
  bool is_script = false;          ///< `lockstep run` instead of `lockstep train`
  std::string checkpoints = {};    ///< the --checkpoints value of a script
};

/// Like supervise(), for a command whose second word is "train" or "run". After a rank was killed, it prints
/// the last memory sample of that node. Returns the exit code of the last launch, or kGaveUpExitCode if a
/// script does not resume.
[[nodiscard]] int supervise_training(LaunchCommand launch, std::vector<std::string> command,
                                     const TrainingCommand& training);

}  // namespace lockstep::launch
