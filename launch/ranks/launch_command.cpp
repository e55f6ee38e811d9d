#include "launch/ranks/launch_command.h"

#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <functional>
#include <numeric>
#include <utility>

#include "comm/transport/processors.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/gpu_inventory.h"
#include "core/text.h"

namespace lockstep::launch {

namespace {

/// More than this on one machine is a typing error that would exhaust its memory.
constexpr int kMostRanksPerCore = 64;

/// As for execvp(). A job with --export=NONE has no PATH.
constexpr const char* kDefaultPath = "/usr/bin:/bin";

int own_cores() { return std::max(1, comm::count(comm::own_processors())); }

std::optional<std::string> value_of_variable(const std::string& name) {
  const char* const value = environment_variable(name.c_str());
  return value != nullptr ? std::optional<std::string>(value) : std::nullopt;
}

std::vector<std::string> variables_with_prefix(const std::string& prefix) {
  std::vector<std::string> names;
  for (char** each = environ; *each != nullptr; ++each)
    if (const std::string entry = *each; entry.starts_with(prefix))
      names.push_back(entry.substr(0, entry.find('=')));
  return names;
}

/// `gpus` and `cpus` count those of all nodes that the ranks may use.
int count_ranks(const std::string& count, const std::function<int()>& gpus, int cpus) {
  if (count == "cpu") return cpus;
  if (count == "gpu" || count == "auto") {
    if (const int found = gpus(); found > 0) return found;
    if (count == "auto") return cpus;
    throw Error(Fault::device, "one rank per GPU was requested, but no NVIDIA GPU is available",
                environment_variable("SLURM_JOB_ID") != nullptr
                    ? "allocate GPUs with --gpus-per-node, or pass the number of ranks, as in -n 2"
                    : "check nvidia-smi and CUDA_VISIBLE_DEVICES, or pass the number of ranks, as in -n 2");
  }
  if (const int ranks = parse_number<int>(count).value_or(0); ranks > 0) return ranks;
  throw Error(Fault::config, "'" + excerpt(count) + "' is not a number of ranks",
              "pass a positive integer, gpu for one rank per GPU, or cpu for one per core");
}

/// Hides the allocation from mpirun, which would start job steps and count the job's tasks as its slots. The
/// ranks still see the job, but not a step that this process runs in.
void stay_on_this_node(LaunchCommand& command, const Allocation& allocation) {
  for (const std::string& name : variables_with_prefix("SLURM_")) {
    command.of_launcher[name] = std::nullopt;
    if (!name.starts_with("SLURM_STEP")) command.of_ranks[name] = value_of_variable(name);
  }
  for (const char* prefix : {"PMI_", "PMIX_"})
    for (const std::string& name : variables_with_prefix(prefix))
      if (!name.starts_with("PMIX_MCA_") && allocation.step_tasks > 0)
        command.of_launcher[name] = std::nullopt;
  if (allocation.cpus_per_task == 0) return;
  const int cpus = allocation.step_tasks == 1 ? allocation.cpus_per_task : allocation.cpus.front();
  command.of_ranks["SLURM_CPUS_PER_TASK"] =
      std::to_string(std::clamp(cpus / command.ranks, 1, allocation.cpus_per_task));
}

LaunchCommand plan_on_this_node(const RankRequest& request, const std::string& library,
                                const std::optional<Allocation>& allocation) {
  const int ranks = count_ranks(request.count, visible_gpus, own_cores());
  if (ranks == 1 && read_launch().ranks == 1) return {};
  if (ranks > kMostRanksPerCore * own_cores())
    throw Error(Fault::config,
                std::to_string(ranks) + " ranks are too many for " + std::to_string(own_cores()) + " core(s)",
                "start fewer, or use several nodes (docs/guides/clusters.md)");
  LaunchCommand command = launch_command(own_mpirun(library), ranks);
  share_cores(command);
  if (allocation) stay_on_this_node(command, *allocation);
  return command;
}

/// The most CPUs per rank with which the ranks fit on these nodes; 0 if not even one is free for each.
int most_cpus_per_rank(const std::vector<int>& cpus, int ranks) {
  const auto capacity = [&](int each) {
    return std::accumulate(cpus.begin(), cpus.end(), 0, [&](int sum, int node) { return sum + node / each; });
  };
  int each = std::ranges::min(cpus);
  while (each > 0 && capacity(each) < ranks) --each;
  return each;
}

/// Returns whether the job step must request its GPUs explicitly, so that every rank sees all GPUs of its
/// node. Otherwise a step inherits the job's GPUs per task, and an overlapping step gets only one of the
/// job's --gpus on each node but the last.
bool needs_gpu_count(const Allocation& allocation) {
  return allocation.gpus_per_task || (allocation.has_gpus && allocation.step_tasks > 0);
}

/// Returns an `env` command prefix that applies `changes`, or nothing if there are none.
std::vector<std::string> env_command(const Environment& changes) {
  if (changes.empty()) return {};
  std::vector<std::string> words{"env"};
  for (const auto& [name, value] : changes)
    if (!value) words.insert(words.end(), {"-u", name});
  for (const auto& [name, value] : changes)
    if (value) words.push_back(name + "=" + *value);
  return words;
}

}  // namespace

bool is_installed(const std::string& program) {
  if (program.find('/') != std::string::npos) return ::access(program.c_str(), X_OK) == 0;
  const char* const path = environment_variable("PATH");
  for (std::string directory : list_items(path != nullptr ? path : kDefaultPath, ':'))
    if (::access(directory.append("/").append(program).c_str(), X_OK) == 0) return true;
  return false;
}

void change_environment(const Environment& changes) {
  for (const auto& [name, value] : changes)
    value ? ::setenv(name.c_str(), value->c_str(), 1) : ::unsetenv(name.c_str());
}

LaunchCommand srun_command(int ranks, bool one_node, const Allocation& allocation, int gpus,
                           const std::string& mpi_type) {
  const int nodes = one_node ? 1 : std::min(ranks, static_cast<int>(allocation.cpus.size()));
  RankLayout layout{.nodes = std::to_string(nodes)};
  std::vector<int> cpus(allocation.cpus.begin(), allocation.cpus.begin() + nodes);
  const bool alike = std::ranges::min(cpus) == std::ranges::max(cpus);
  if (ranks % nodes == 0 && (alike || ranks == gpus * nodes)) {
    layout.ranks_per_node = std::to_string(ranks / nodes);
    std::ranges::fill(cpus, std::ranges::min(cpus));
  }
  int each = most_cpus_per_rank(cpus, ranks);
  if (allocation.cpus_per_task > 0) each = std::min(each, allocation.cpus_per_task);
  if (each > 0) layout.cpus_per_rank = std::to_string(each);
  LaunchCommand command = launch_command({.mpi = mpi_type}, ranks, layout);
  std::vector<std::string>& words = command.words;
  // A failed rank does not end the step: the survivors save a checkpoint first.
  words.insert(words.end(), {"--kill-on-bad-exit=0", "--wait=0", "--export=ALL", "--input=0"});
  if (each == 0) words.emplace_back("--overcommit");
  if (needs_gpu_count(allocation) && gpus > 0) {
    words.push_back("--gpus-per-node=" + std::to_string(gpus));
    command.of_launcher["SLURM_GPUS"] = std::nullopt;
  }
  // By default, Slurm places consecutive tasks on different sockets, whereas consecutive GPUs share a socket.
  // Block distribution therefore keeps each rank near its GPU. It is used only if the ranks fill their nodes,
  // because it would otherwise put most of them on the first socket.
  const bool fills_nodes =
      !allocation.has_spare_cpus && (each + 1) * ranks > std::accumulate(cpus.begin(), cpus.end(), 0);
  if ((allocation.has_gpus || gpus > 0) && fills_nodes && !allocation.has_distribution)
    words.emplace_back("--distribution=*:block");
  if (allocation.step_tasks > 0) words.emplace_back("--overlap");
  // srun reads these as options. They describe the tasks that the job has asked for.
  for (const char* name : {"SLURM_NTASKS", "SLURM_NPROCS", "SLURM_NTASKS_PER_NODE", "SLURM_NTASKS_PER_GPU",
                           "SLURM_CPUS_PER_TASK", "SRUN_CPUS_PER_TASK", "SLURM_CPUS_PER_GPU",
                           "SLURM_GPUS_PER_TASK", "SLURM_TRES_PER_TASK", "SLURM_TRES_BIND", "SLURM_GPU_BIND"})
    command.of_launcher[name] = std::nullopt;
  if (allocation.step_tasks > 0)
    for (const std::string& name : variables_with_prefix("SLURM_CPU_BIND")) command.of_launcher[name] = {};
  return command;
}

LaunchCommand launch_command(const JobLauncher& launcher, int ranks, RankLayout layout) {
  layout.ranks = std::to_string(ranks);
  LaunchCommand command{.ranks = ranks,
                        .words = launcher_words(launcher, layout),
                        .is_srun = launcher.kind == JobLauncher::Kind::srun};
  if (command.is_srun) return command;
  // Each library ignores the variables of the others.
  std::map<std::string, std::string> defaults{{"PATH", kDefaultPath},
                                              {"OMPI_ALLOW_RUN_AS_ROOT", "1"},
                                              {"OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1"},
                                              {"OMPI_MCA_rmaps_base_oversubscribe", "1"},
                                              {"PRTE_MCA_rmaps_default_mapping_policy", ":oversubscribe"}};
  // Open MPI looks for ssh even if it starts nothing on another node.
  if (!is_installed("ssh"))
    defaults.insert({{"OMPI_MCA_plm_rsh_agent", "/bin/false"}, {"PRTE_MCA_plm_ssh_agent", "/bin/false"}});
  for (const auto& [name, value] : defaults)
    if (!value_of_variable(name)) command.of_launcher[name] = value;
  for (const char* name : kSearchPathVariables) command.of_ranks[name] = value_of_variable(name);
  return command;
}

void share_cores(LaunchCommand& command) {
  if (command.ranks <= own_cores()) return;
  for (const auto& [name, value] : {std::pair{"OMPI_MCA_mpi_yield_when_idle", "1"},
                                    {"MPIR_CVAR_CH4_PROGRESS_THROTTLE", "1"},
                                    {"MPIR_CVAR_CH4_PROGRESS_THROTTLE_NO_PROGRESS_COUNT", "256"}})
    if (!value_of_variable(name)) command.of_launcher[name] = value;
}

std::vector<std::string> command_line(const LaunchCommand& launch, const std::vector<std::string>& program) {
  std::vector<std::string> words;
  for (const auto& part :
       {env_command(launch.of_launcher), launch.words, env_command(launch.of_ranks), program})
    words.insert(words.end(), part.begin(), part.end());
  return words;
}

bool starts_job_steps() {
  const std::optional<Allocation> allocation = read_allocation();
  // A step with one task, such as a container or `srun --pty bash`, already holds what the ranks may use.
  return allocation && allocation->step_tasks != 1 && is_installed("srun");
}

LaunchCommand plan_launch(const RankRequest& request, const std::string& library) {
  const std::optional<Allocation> allocation = read_allocation();
  if (!allocation || !starts_job_steps()) return plan_on_this_node(request, library, allocation);
  const JobLauncher launcher =
      request.launcher ? *request.launcher : choose_launcher(inspect_mpi_site(library), "auto", "auto");
  const bool has_srun = launcher.kind == JobLauncher::Kind::srun;
  const int nodes = request.one_node ? 1 : static_cast<int>(allocation->cpus.size());
  if (!has_srun && nodes == 1 && !allocation->node.empty())
    return plan_on_this_node(request, library, allocation);
  const bool needs_gpus = request.count == "gpu" || request.count == "auto" || needs_gpu_count(*allocation);
  const int gpus = needs_gpus ? gpus_per_node(*allocation) : 0;
  const int cpus = std::accumulate(allocation->cpus.begin(), allocation->cpus.begin() + nodes, 0);
  const int ranks = count_ranks(
      request.count, [&] { return gpus * nodes; }, cpus);
  if (has_srun) {
    LaunchCommand command = srun_command(ranks, request.one_node, *allocation, gpus, launcher.mpi);
    if (::isatty(STDOUT_FILENO) != 0) command.words.emplace_back("--unbuffered");  // prompts, progress bars
    command.container = request.container;
    return command;
  }
  LaunchCommand command =
      launch_command(launcher, ranks, {.ranks_per_node = std::to_string((ranks + nodes - 1) / nodes)});
  share_cores(command);
  command.of_launcher["SLURM_CPU_BIND"] = "none";  // the ranks would inherit the binding of their daemon
  return command;
}

}  // namespace lockstep::launch
