#include "core/system/launcher.h"

#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <limits>
#include <span>
#include <string_view>
#include <vector>

#include "core/error.h"
#include "core/system/log.h"
#include "core/text.h"

namespace lockstep {

namespace {

/// The first of the variables that is set and holds a number.
template <typename Number = int>
std::optional<Number> environment_number(const Variables& variable,
                                         std::initializer_list<const char*> names) {
  for (const char* name : names) {
    const char* text = variable(name);
    if (text == nullptr) continue;
    if (const auto value = parse_number<Number>(text)) return value;
  }
  return std::nullopt;
}

std::string text(const Variables& variable, const char* name) {
  const char* value = variable(name);
  return value == nullptr ? "" : value;
}

/// The variables of a launcher: one that identifies it, the rank, and the rank counts of job and node.
struct LauncherVariables {
  const char* mark;
  const char* rank;
  const char* ranks = "PMI_SIZE";
  const char* local_ranks = "PMI_LOCAL_SIZE";
};

/// Under these launchers Slurm's variables describe the daemon that started the rank.
constexpr LauncherVariables kLaunchers[] = {
    {"OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"},
    {"MPI_LOCALNRANKS", "PMI_RANK", "PMI_SIZE", "MPI_LOCALNRANKS"},         // Hydra: MPICH, Intel MPI
    {"MV2_COMM_WORLD_SIZE", "MV2_COMM_WORLD_RANK", "MV2_COMM_WORLD_SIZE"},  // MVAPICH
    {"TORCHELASTIC_RUN_ID", "RANK", "WORLD_SIZE"},                          // torchrun
};
/// Process management interfaces, most of which srun provides too.
constexpr LauncherVariables kProcessManagers[] = {
    {"PMI_SIZE", "PMI_RANK"},
    {"PALS_RANKID", "PALS_RANKID", "PMI_SIZE", "PALS_LOCAL_SIZE"},  // HPE Cray
    {"ALPS_APP_PE", "ALPS_APP_PE"},                                 // aprun
    {"PMIX_RANK", "PMIX_RANK", "PMIX_SIZE"},
    {"PMI_RANK", "PMI_RANK"},
};

std::optional<Launch> find_launch(const Variables& variable, std::span<const LauncherVariables> launchers) {
  for (const LauncherVariables& names : launchers) {
    if (text(variable, names.mark).empty()) continue;
    const int rank =
        std::min(environment_number(variable, {names.rank, "PMIX_RANK", "PMI_RANK", "PMI_ID"}).value_or(0),
                 std::numeric_limits<int>::max() - 1);
    const int ranks = environment_number(variable, {names.ranks, names.local_ranks}).value_or(1);
    return Launch{Launcher::mpirun, rank, std::max(ranks, rank + 1), names.mark};
  }
  return std::nullopt;
}

}  // namespace

const char* environment_variable(const char* name) { return std::getenv(name); }

void unset_variables(std::string_view prefix) {
  std::vector<std::string> names;
  for (char** each = environ; *each != nullptr; ++each)
    if (const std::string_view entry = *each; entry.starts_with(prefix))
      names.emplace_back(entry.substr(0, entry.find('=')));
  for (const std::string& name : names) ::unsetenv(name.c_str());
}

Launch read_launch(const Variables& variable) {
  if (const auto launch = find_launch(variable, kLaunchers)) return *launch;
  const auto managed = find_launch(variable, kProcessManagers);
  if (managed && managed->ranks > environment_number(variable, {"SLURM_STEP_NUM_TASKS"}).value_or(0))
    return *managed;
  const int rank =
      environment_number(variable, {"OMPI_COMM_WORLD_RANK", "PMIX_RANK", "PMI_RANK", "SLURM_PROCID"})
          .value_or(0);
  // Only srun sets this. SLURM_NTASKS describes the allocation, and is also set by salloc and sbatch.
  const auto tasks = environment_number(variable, {"SLURM_STEP_NUM_TASKS"});
  if (!tasks)
    return {.rank = rank, .allocated_tasks = environment_number(variable, {"SLURM_NTASKS"}).value_or(1)};
  return {.launcher = Launcher::srun, .rank = rank, .ranks = *tasks};
}

bool has_several_hosts(const Variables& variable) {
  const auto here =
      environment_number(variable, {"OMPI_COMM_WORLD_LOCAL_SIZE", "MPI_LOCALNRANKS", "LOCAL_WORLD_SIZE"});
  return here ? *here < read_launch(variable).ranks
              : environment_number(variable, {"SLURM_STEP_NUM_NODES"}).value_or(1) > 1;
}

TorchLauncher read_torch_launcher(const Variables& variable) {
  const auto is_set = [&](const char* name) { return !text(variable, name).empty(); };
  const bool has_torch_variables = is_set("RANK") && is_set("WORLD_SIZE") && is_set("MASTER_ADDR");
  const bool are_inherited =
      is_set("LOCKSTEP_RUN_DIR");  // from a rank of `lockstep run`, which sets them too
  if (!has_torch_variables || are_inherited) return TorchLauncher::none;
  if (is_set("TORCHELASTIC_RUN_ID")) return TorchLauncher::torchrun;
  const bool is_alone =
      text(variable, "WORLD_SIZE") == "1" || read_launch(variable).launcher != Launcher::none;
  return is_alone ? TorchLauncher::none : TorchLauncher::platform;
}

void check_launch(const Launch& launch, int ranks_of_mpi) {
  constexpr auto kOnlyScripts =
      "this needs MPI: start it with -n, mpirun or srun. Only the scripts of `lockstep run` start without";
  if (ranks_of_mpi == 1 && read_torch_launcher() == TorchLauncher::platform)
    log::warn("WORLD_SIZE is set, but each process runs alone, because {}", kOnlyScripts);
  if (launch.ranks > ranks_of_mpi && std::string_view(launch.variable) == "TORCHELASTIC_RUN_ID") {
    throw Error(Fault::communication,
                "torchrun started " + std::to_string(launch.ranks) +
                    " processes (TORCHELASTIC_RUN_ID is set): each would run as an independent copy",
                kOnlyScripts);
  }
  if (ranks_of_mpi == 1 && launch.allocated_tasks > 1) {
    log::warn(
        "running on one rank in a Slurm allocation of {} tasks; use srun or mpirun to run on all of them",
        launch.allocated_tasks);
  }
  if (launch.ranks <= ranks_of_mpi) return;
  if (launch.launcher != Launcher::srun) {
    throw Error(Fault::communication,
                "the launcher started at least " + std::to_string(launch.ranks) + " processes (" +
                    launch.variable + " is set) but MPI sees " + std::to_string(ranks_of_mpi) +
                    " rank(s): each would run as an independent copy",
                "use the mpirun of the MPI library that `lockstep --version` prints; `which mpirun` shows "
                "the one in use");
  }
  throw Error(Fault::communication,
              "Slurm started " + std::to_string(launch.ranks) + " tasks but MPI sees " +
                  std::to_string(ranks_of_mpi) + " rank(s)",
              "start the program with 'srun --mpi=pmix' (Open MPI), 'srun --mpi=pmi2' (MPICH, Intel MPI) or "
              "'mpirun'; for a single rank in a Slurm job "
              "use 'srun -n 1'");
}

int reserved_cores(const Variables& variable) {
  const int cores = std::max(1, environment_number(variable, {"SLURM_CPUS_PER_TASK"}).value_or(1));
  const Launch launch = read_launch(variable);
  if (launch.launcher != Launcher::mpirun) return cores;
  const long local_ranks =
      environment_number(variable, {"OMPI_COMM_WORLD_LOCAL_SIZE", "MPI_LOCALNRANKS", "PALS_LOCAL_SIZE"})
          .value_or(launch.ranks);
  const long node_cores =
      std::strtol(text(variable, "SLURM_JOB_CPUS_PER_NODE").c_str(), nullptr, 10);  // "8(x2)"
  return local_ranks * cores <= node_cores ? cores : 1;
}

bool is_under_slurm_pmix(const Variables& variable) {
  return text(variable, "PMIX_NAMESPACE").starts_with("slurm.pmix.");
}

std::optional<SlurmJob> read_slurm_job(const Variables& variable) {
  SlurmJob job{.id = text(variable, "SLURM_JOB_ID"),
               .name = text(variable, "SLURM_JOB_NAME"),
               .nodes = text(variable, "SLURM_JOB_NODELIST"),
               .cluster = text(variable, "SLURM_CLUSTER_NAME")};
  if (job.id.empty()) return std::nullopt;
  job.restarts = environment_number(variable, {"SLURM_RESTART_COUNT"}).value_or(0);
  job.end = environment_number<std::int64_t>(variable, {"SLURM_JOB_END_TIME"});
  job.task_process = environment_number(variable, {"SLURM_TASK_PID"}).value_or(0);
  return job;
}

NodeRequest read_node_request(const Variables& variable) {
  const auto number = [&](const char* name) { return environment_number(variable, {name}).value_or(0); };
  const int cores = number("SLURM_CPUS_ON_NODE");
  const std::int64_t per_node_mib = number("SLURM_MEM_PER_NODE"), per_core_mib = number("SLURM_MEM_PER_CPU");
  return {cores, number("SLURM_GPUS_ON_NODE"),
          (per_node_mib > 0 ? per_node_mib : per_core_mib * cores) << 20};
}

}  // namespace lockstep
