// The launcher's command for `-n N`: srun in a Slurm allocation, otherwise the mpirun of the MPI library.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "slurm/launcher.h"
#include "tools/ranks/allocation.h"

namespace lockstep::ranks {

/// Changes to an environment. A variable without a value is removed.
using Environment = std::map<std::string, std::optional<std::string>>;

/// Applies them to this process.
void change_environment(const Environment& changes);

struct RankRequest {
  std::string count;      ///< a number, "gpu", "cpu", or "auto": GPUs if there are any
  bool one_node = false;  ///< as for torchrun, even in an allocation of several nodes
};

struct LaunchCommand {
  int ranks = 1;
  std::vector<std::string> words = {};  ///< before the program; empty if this process can be the one rank
  Environment of_launcher = {};
  Environment of_ranks = {};  ///< applied after the launcher's own changes
  bool is_srun = false;
};

/// May run nvidia-smi, scontrol and `srun --mpi=list`. `library` is comm::mpi_library(). Throws Fault::config
/// for an invalid count, and Fault::device for "gpu" without GPUs.
[[nodiscard]] LaunchCommand plan_launch(const RankRequest& request, const std::string& library);

/// A job step that spreads the ranks over the nodes, and divides the CPUs among them. `gpus` is the number
/// per node, or 0 to leave them to Slurm.
[[nodiscard]] LaunchCommand srun_command(int ranks, bool one_node, const Allocation& allocation, int gpus,
                                         const std::string& mpi_type);

/// Starts unbound ranks, also as root, without ssh and with more ranks than cores.
[[nodiscard]] LaunchCommand mpirun_command(int ranks, const slurm::JobLauncher& mpirun);

/// For commands that add their own options: returns that mpirun, and sets its variables in this process.
[[nodiscard]] std::string prepare_mpirun(const std::string& library);

}  // namespace lockstep::ranks
