// Launches `lockstep` under mpirun or srun and waits for it.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "core/system/signals.h"
#include "launch/launcher.h"

namespace lockstep::scaling {

/// How the launches of a study start their ranks.
struct RankLauncher {
  launch::JobLauncher launcher;
  std::vector<std::string> options = {};  ///< the user's launcher options, which follow Lockstep's own
  /// In a Slurm job, nodes are filled one by one with this many ranks; 0 leaves placement to the launcher.
  int ranks_per_node = 0;
  bool fills_nodes = false;  ///< for --nodes: the launcher places exactly `ranks_per_node` ranks on each node
  int cores_per_rank = 0;    ///< 0 leaves the choice to the launcher
  std::vector<std::string> prefix = {};   ///< a command that executes each rank
  std::vector<std::string> command = {};  ///< starts `lockstep`, perhaps in a container
  bool checkpoints = false;               ///< on a stop request, the ranks get time to save a checkpoint
  bool varies_ranks = false;              ///< other launches of the study have another number of ranks
  /// Is asked now and then. Once it returns true, the launch is stopped, and its exit code does not count.
  std::function<bool()> is_settled = {};
};

/// Runs `lockstep` with the given arguments on `ranks` ranks and blocks until it exits. Its output goes to
/// launch.log in `directory`, which exists; a training must use it as its run directory. Stop requests are
/// forwarded. Throws the error that the ranks recorded if they fail, and Fault::config if the launcher cannot
/// be executed.
void run_launch(const RankLauncher& launcher, int ranks, const std::vector<std::string>& arguments,
                const std::string& directory, const SignalWatch& signals);

}  // namespace lockstep::scaling
