// What the launcher (mpirun, srun) and the batch system told this process through its environment: the one
// place that reads SLURM_*, OMPI_* and PMI variables. Read it before MPI starts, which sets some of its own.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

namespace lockstep {

/// Looks up a variable; null: not set.
using Variables = std::function<const char*(const char*)>;
/// Those of this process.
[[nodiscard]] const char* environment_variable(const char* name);

/// `mpirun` stands for every launcher other than srun. A job's script that calls the program without either
/// counts as srun.
enum class Launcher : std::uint8_t { none, mpirun, srun };

/// Where this process stands among those that were started together.
struct Launch {
  Launcher launcher = Launcher::none;
  int rank = 0;
  int ranks = 1;              ///< a lower bound where the launcher does not export the total
  const char* variable = "";  ///< that identified the launcher
};
[[nodiscard]] Launch read_launch(const Variables& variable = environment_variable);
/// Throws Fault::communication when more processes were started than MPI sees ranks. The launcher then does
/// not fit the MPI library, and every process would train an independent copy.
void check_launch(const Launch& launch, int ranks_of_mpi);

/// The cores that Slurm reserved for this rank (--cpus-per-task). 1 outside a job, and when mpirun started
/// more ranks than the node has such reservations.
[[nodiscard]] int reserved_cores(const Variables& variable = environment_variable);

/// The Slurm job around this process.
struct SlurmJob {
  std::string id;     ///< "1234": what scontrol and scancel take
  std::string name;   ///< as --job-name gave it
  std::string nodes;  ///< "node[1-4]"
  std::string cluster = {};
  int restarts = 0;  ///< how often the job was requeued
  std::optional<std::int64_t> end =
      {};  ///< when its time is up, in seconds since 1970; older versions don't say
};
/// Empty outside a job.
[[nodiscard]] std::optional<SlurmJob> read_slurm_job(const Variables& variable = environment_variable);

}  // namespace lockstep
