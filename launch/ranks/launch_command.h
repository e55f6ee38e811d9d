// The launcher's command and environment. For `-n N`, the launcher is srun in a Slurm allocation, and
// otherwise the mpirun of the MPI library.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "launch/launcher.h"
#include "launch/ranks/allocation.h"

namespace lockstep::launch {

/// Changes to an environment. A variable without a value is removed.
using Environment = std::map<std::string, std::optional<std::string>>;

/// Applies them to this process.
void change_environment(const Environment& changes);

struct RankRequest {
  std::string count;                         ///< a number, "gpu", "cpu", or "auto": GPUs if there are any
  bool one_node = false;                     ///< as for torchrun, even in an allocation of several nodes
  std::optional<JobLauncher> launcher = {};  ///< in an allocation, it replaces the automatic choice
  /// For job steps: the command that runs `lockstep` in the container.
  std::vector<std::string> container = {};
};

struct LaunchCommand {
  int ranks = 1;
  std::vector<std::string> words = {};  ///< before the program; empty if this process can be the one rank
  Environment of_launcher = {};
  Environment of_ranks = {};  ///< applied after the launcher's own changes
  bool is_srun = false;
  std::vector<std::string> container = {};  ///< as in RankRequest
};

/// Returns whether -n starts its ranks through Slurm, and perhaps on other nodes.
[[nodiscard]] bool starts_job_steps();

/// May run nvidia-smi, scontrol and `srun --mpi=list`. `library` is comm::mpi_library(). Throws Fault::config
/// for an invalid count, and Fault::device for "gpu" without GPUs.
[[nodiscard]] LaunchCommand plan_launch(const RankRequest& request, const std::string& library);

/// A job step that spreads the ranks over the nodes, and divides the CPUs among them. `gpus` is the number
/// per node, or 0 to leave them to Slurm.
[[nodiscard]] LaunchCommand srun_command(int ranks, bool one_node, const Allocation& allocation, int gpus,
                                         const std::string& mpi_type);

/// Returns the launcher's command and environment for `ranks` ranks. An mpirun is set up to work as root,
/// without ssh and with more ranks than cores, and its ranks get the search paths of this process.
[[nodiscard]] LaunchCommand launch_command(const JobLauncher& launcher, int ranks, RankLayout layout = {});

/// If the ranks outnumber the cores of this node, makes waiting ranks yield instead of polling.
void share_cores(LaunchCommand& command);

/// Returns a single command line that starts `program` on the ranks, for a caller that waits for the launcher
/// itself.
[[nodiscard]] std::vector<std::string> command_line(const LaunchCommand& launch,
                                                    const std::vector<std::string>& program);

/// Returns whether execvp() would find `program`.
[[nodiscard]] bool is_installed(const std::string& program);

}  // namespace lockstep::launch
