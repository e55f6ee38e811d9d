// The environment set by the launcher (mpirun, srun) and the scheduler. Only this module reads SLURM_*,
// OMPI_* and PMI variables. Read them before MPI is initialised, because MPI sets some itself.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

namespace lockstep {

/// Looks up a variable; null: not set.
using Variables = std::function<const char*(const char*)>;
/// Looks it up in this process's environment.
[[nodiscard]] const char* environment_variable(const char* name);
/// Removes the variables whose names start with `prefix` from this process's environment.
void unset_variables(std::string_view prefix);

/// `mpirun` covers every launcher other than srun. A plain command in a Slurm allocation has none.
enum class Launcher : std::uint8_t { none, mpirun, srun };

/// This process's rank and the world size according to the launcher.
struct Launch {
  Launcher launcher = Launcher::none;
  int rank = 0;
  int ranks = 1;              ///< a lower bound where the launcher does not export the total
  const char* variable = "";  ///< that identified the launcher
  int allocated_tasks = 1;    ///< without a launcher, the tasks of the surrounding Slurm allocation
};
[[nodiscard]] Launch read_launch(const Variables& variable = environment_variable);
/// Whether the launcher says that some ranks run on another host.
[[nodiscard]] bool has_several_hosts(const Variables& variable = environment_variable);
/// Who has given this process PyTorch's RANK, WORLD_SIZE and MASTER_ADDR. `none` also holds below a script of
/// `lockstep run`, which sets them itself, and if they come with a launcher of MPI or name only one rank.
enum class TorchLauncher : std::uint8_t { none, torchrun, platform };
[[nodiscard]] TorchLauncher read_torch_launcher(const Variables& variable = environment_variable);
/// Throws Fault::communication when more processes were started than MPI sees ranks. The launcher then does
/// not fit the MPI library, and every process would train an independent copy. Warns when a plain command
/// leaves tasks of its allocation idle.
void check_launch(const Launch& launch, int ranks_of_mpi);

/// The cores that Slurm reserved for this rank (--cpus-per-task). 1 outside a job, and when mpirun started
/// more ranks than the node has such reservations.
[[nodiscard]] int reserved_cores(const Variables& variable = environment_variable);

/// Whether `srun --mpi=pmix` started this process.
[[nodiscard]] bool is_under_slurm_pmix(const Variables& variable = environment_variable);

/// The Slurm job that this process runs in.
struct SlurmJob {
  std::string id;     ///< "1234", as passed to scontrol and scancel
  std::string name;   ///< from --job-name
  std::string nodes;  ///< "node[1-4]"
  std::string cluster = {};
  int restarts = 0;                      ///< how often the job was requeued
  std::optional<std::int64_t> end = {};  ///< time limit as a Unix time; not exported by older Slurm versions
  std::int64_t task_process = 0;         ///< the ID of the process that Slurm started, and that it signals
};
/// Empty outside a job.
[[nodiscard]] std::optional<SlurmJob> read_slurm_job(const Variables& variable = environment_variable);

/// What the Slurm job has on this node; 0 where that is unknown.
struct NodeRequest {
  int cores = 0, gpus = 0;
  std::int64_t memory_bytes = 0;
};
[[nodiscard]] NodeRequest read_node_request(const Variables& variable = environment_variable);

}  // namespace lockstep
