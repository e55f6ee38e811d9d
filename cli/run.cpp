// lockstep run [OPTIONS] train.py [ARGUMENT...]
//
// Checks the options and becomes Python. python/lockstep/_run/ launches and supervises the script.
#include <sched.h>
#include <sys/prctl.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <cxxopts.hpp>
#include <filesystem>
#include <nlohmann/json.hpp>

#include "cli/check_script.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/loop_rule.h"
#include "cli/ranks/container_option.h"
#include "cli/ranks/ranks_option.h"
#include "cli/run_settings.h"
#include "comm/worlds.h"
#include "core/system/gpu_inventory.h"
#include "core/system/signals.h"
#include "core/system/wrapped_rank.h"
#include "launch/ranks/gpu_binding.h"
#include "launch/relaunch/job_files.h"
#include "launch/script/loop_settings.h"
#include "launch/script/restart_advice.h"
#include "launch/script/run_arguments.h"
#include "launch/script/script_command.h"
#include "slurm/job.h"
#include "trainer/setup/parts.h"

namespace lockstep::cli {

namespace {

cxxopts::Options script_run_usage() {
  cxxopts::Options options(
      "lockstep run",
      "Runs a script that was written for torchrun, in one process, on -n ranks, under mpirun / srun, or\n"
      "on each host as torchrun does. See docs/guides/scripts.md and docs/guides/hosts.md.\n");
  options.custom_help("[OPTION...] SCRIPT.py | -m MODULE [ARGUMENT...]");
  add_ranks_option(options);
  add_restarts_option(options);
  options.add_options()  //
      ("s,set",
       "preset, or a setting of allreduce.*, compress.*, sync.*, collectives.*, fsdp.*, exchange.*, "
       "transport.*, "
       "debug.link, "
       "run.deadline_s, run.memory_*, run.on_nonfinite or run.sinks",
       cxxopts::value<std::vector<std::string>>())  //
      ("run-dir", "directory for the logs; an existing one is continued (default: runs/<script>-<number>)",
       cxxopts::value<std::string>()->default_value(""))                                           //
      ("checkpoints", launch::kCheckpointsHelp, cxxopts::value<std::string>()->default_value(""))  //
      ("on-restart", launch::kOnRestartHelp, cxxopts::value<std::string>()->default_value(""))     //
      ("start-from", launch::kStartFromHelp, cxxopts::value<std::string>()->default_value(""))     //
      ("measure", launch::kMeasureHelp, cxxopts::value<std::string>()->default_value("on"))        //
      ("steps", "end the script after this many optimizer steps",
       cxxopts::value<std::int64_t>())  //
      ("cpu-backend",
       "what serves the script's Gloo process groups: lockstep or gloo (default: lockstep if MPI has shared "
       "memory or a fast network, or if a setting changes the communication)",
       cxxopts::value<std::string>()->default_value(""));
  options.add_options()("stage", launch::kStageHelp, cxxopts::value<std::string>()->default_value(""))  //
      ("stage-python", launch::kStagePythonHelp);
  add_python_option(options, "");
  add_container_options(options);
  options.add_options()("h,help", "show this help");
  options.add_options("lockstep check (internal)")  //
      ("python-variable", "NAME=VALUE for Python, but not for the launcher",
       cxxopts::value<std::vector<std::string>>());
  options.add_options("lockstep scale (internal)")  //
      ("trial", "with this seed, average the loss over the ranks, and redirect the script's files",
       cxxopts::value<std::int64_t>()->default_value("-1"));
  // Only for the help: split_run_arguments() has taken them.
  options.add_options("torchrun")                                                         //
      ("nproc-per-node", "like -n, but on one node", cxxopts::value<std::string>(), "N")  //
      ("numa-binding", "bind each rank near its GPU: node, socket, exclusive, core-complex, auto or off",
       cxxopts::value<std::string>(), "MODE")  //
      ("nnodes", "run on this many hosts without MPI; -n counts per host", cxxopts::value<std::string>(),
       "N")                                                                            //
      ("node-rank", "this host's number, from 0", cxxopts::value<std::string>(), "I")  //
      ("master-addr", "the address of host 0", cxxopts::value<std::string>(), "HOST")  //
      ("standalone", "accepted, like --rdzv-endpoint and torchrun's other options");
  return options;
}

/// Kubeflow passes torchrun its options as variables. Ignoring them would train independent copies.
std::vector<std::string> with_torchrun_variables(std::vector<std::string> arguments) {
  if (read_launch().launcher != Launcher::none) return arguments;
  const std::vector<std::string> options = launch::options_from_variables();
  arguments.insert(arguments.begin(), options.begin(), options.end());
  return arguments;
}

/// The settings of the variable come first, so that --set overrides them.
std::vector<std::string> with_settings_variable(const std::vector<std::string>& options) {
  const char* const text = environment_variable(kSettingsVariable);
  std::vector<std::string> joined{"run"};
  for (const std::string& setting : settings_in(text == nullptr ? "" : text))
    joined.push_back("--set=" + setting);
  joined.insert(joined.end(), options.begin(), options.end());
  return joined;
}

/// python/lockstep/_run/hosts/agent.py sets it for its ranks.
constexpr const char* kAgentVariable = "LOCKSTEP_AGENT";

/// The role of this process in a job whose ranks meet through PyTorch's store instead of MPI.
enum class StoreRole : std::uint8_t { none, agent, rank };

/// An agent starts this host's ranks, and restarts them. A job with several hosts or with restarts needs one.
StoreRole store_role(const cxxopts::ParseResult& words, const launch::RunArguments& given,
                     bool starts_ranks) {
  if (environment_variable(kAgentVariable) != nullptr) {
    ::prctl(PR_SET_PDEATHSIG, SIGKILL);  // an orphan would keep the other hosts from restarting
    return StoreRole::rank;
  }
  const TorchLauncher launcher = read_torch_launcher();
  if (launcher == TorchLauncher::torchrun && (starts_ranks || given.has_several_nodes()))
    throw Error(Fault::config, "torchrun has already started the ranks",
                "pass -n, --nproc-per-node and --nnodes only to torchrun, or omit torchrun");
  if (given.has_several_nodes()) return StoreRole::agent;
  // An explicit --nnodes 1 overrides the variables that a platform has set.
  const bool overrides_platform = launcher == TorchLauncher::platform && given.nnodes;
  if (launcher == TorchLauncher::none || overrides_platform) return StoreRole::none;
  if (starts_ranks) {
    std::fprintf(
        stderr,
        "lockstep: warning: WORLD_SIZE is set, but with -n this host trains alone; to train together, "
        "add --nnodes N --node-rank I --master-addr HOST\n");
    return StoreRole::none;
  }
  return words["max-restarts"].as<int>() != 0 ? StoreRole::agent : StoreRole::rank;
}

void reject_what_needs_mpi(const cxxopts::ParseResult& words) {
  const Config config = launch::with_script_settings(default_loop_config(), overrides_of(words));
  for (const auto& [is_used, name] : {std::pair{words["stage-python"].as<bool>(), "--stage-python"},
                                      {!trainer::link_simulation(config).link.empty(), "debug.link"},
                                      {config.part_name("transport") == "mpi", "transport.name=mpi"},
                                      {config.part_name("allreduce") == "library", "allreduce.name=library"}})
    if (is_used)
      throw Error(Fault::config, std::string(name) + " needs MPI, but these ranks start as under torchrun",
                  "omit it, or start the ranks with -n on one host, with mpirun or with srun");
}

/// The fields of Agent in python/lockstep/_run/hosts/agent.py.
nlohmann::json agent_options(const Context& context, const cxxopts::ParseResult& words,
                             const launch::RunArguments& given) {
  if (words["max-restarts"].as<int>() < 0)
    throw Error(Fault::config, "--max-restarts cannot be negative", "omit it for no restarts");
  std::vector<std::string> torchrun, command = context.arguments();
  command.insert(command.begin(), program_path());
  if (given.has_several_nodes()) torchrun = given.of_agent;
  if (words.count("ranks") > 0) torchrun.push_back("--nproc-per-node=" + words["ranks"].as<std::string>());
  return {{"torchrun", torchrun}, {"command", command}, {"max_restarts", words["max-restarts"].as<int>()}};
}

std::optional<launch::RankRequest> script_ranks(const cxxopts::ParseResult& words,
                                                const launch::RunArguments& arguments) {
  if (words.count("ranks") > 0 || !arguments.nproc_per_node) return requested_ranks(words);
  return launch::RankRequest{.count = *arguments.nproc_per_node, .one_node = true};
}

/// Looks for the drivers' device files. Asking PyTorch would initialise CUDA before the script has had a
/// chance to set CUDA_VISIBLE_DEVICES.
bool may_have_accelerator() {
  const char* const visible = std::getenv("CUDA_VISIBLE_DEVICES");
  if (visible != nullptr && (*visible == '\0' || *visible == '-')) return false;
  constexpr std::array kDevices{"/dev/nvidiactl", "/dev/nvmap",  "/dev/kfd",      "/dev/dxg",
                                "/dev/accel",     "/dev/accel0", "/dev/davinci0", "/dev/dri/renderD128"};
  std::error_code unknown;
  return std::ranges::any_of(kDevices,
                             [&](const char* path) { return std::filesystem::exists(path, unknown); });
}

/// Open MPI 4 binds a rank to one core or socket unless it is told otherwise, and the script's threads and
/// DataLoader workers would share that. torchrun binds nothing.
void undo_default_binding() {
  constexpr std::array kChoices{"OMPI_MCA_hwloc_base_binding_policy",
                                "OMPI_MCA_rmaps_base_mapping_policy",
                                "OMPI_MCA_hwloc_base_cpu_list",
                                "OMPI_MCA_hwloc_base_cpu_set",
                                "OMPI_MCA_orte_rankfile",
                                "OMPI_MCA_rmaps_base_cpus_per_proc"};
  const auto is_set = [](const char* name) { return std::getenv(name) != nullptr; };
  if (!is_set("OMPI_MCA_orte_bound_at_launch") || std::ranges::any_of(kChoices, is_set)) return;
  cpu_set_t of_launcher;
  if (::sched_getaffinity(::getppid(), sizeof of_launcher, &of_launcher) == 0)
    ::sched_setaffinity(0, sizeof of_launcher, &of_launcher);
}

/// Makes all GPUs of the job step visible, and warns if some are missing. Only local rank 0 warns, so that
/// each node does so once.
void check_gpus() {
  reveal_step_gpus();
  for (const char* name : {"OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID", "LOCAL_RANK", "SLURM_LOCALID"}) {
    const char* const local_rank = environment_variable(name);
    if (local_rank == nullptr) continue;
    if (std::string_view(local_rank) != "0") return;
    break;
  }
  if (const std::string missing = missing_job_gpus(); !missing.empty())
    std::fprintf(stderr, "lockstep: warning: %s\n", missing.c_str());
}

/// The fields of Options in python/lockstep/_run/options.py.
nlohmann::json script_run_options(const cxxopts::ParseResult& words, const launch::ScriptCommand& command) {
  nlohmann::json options = script_settings(overrides_of(words));
  const std::int64_t steps = words.count("steps") > 0 ? words["steps"].as<std::int64_t>() : 0;
  if (words.count("steps") > 0 && steps < 1)
    throw Error(Fault::config, "--steps must be at least 1", "omit it to run the whole script");
  const auto backend = words["cpu-backend"].as<std::string>();
  if (words.count("cpu-backend") > 0 && backend != "lockstep" && backend != "gloo")
    throw Error(Fault::config, "unknown CPU backend '" + backend + "'", "use lockstep or gloo");
  const std::vector<std::string> on_restart =
      launch::restart_arguments(words["on-restart"].as<std::string>());
  if (!on_restart.empty() && words.count("checkpoints") + words.count("run-dir") == 0)
    throw Error(Fault::config, "--on-restart needs a directory in which to look for checkpoints",
                "add --checkpoints DIR, the directory in which the script saves");
  launch::check_start_from(words["start-from"].as<std::string>(), on_restart);
  const auto measure = words["measure"].as<std::string>();
  if (measure != "on" && measure != "off")
    throw Error(Fault::config, "--measure cannot be '" + measure + "'", "use on or off");
  launch::check_stage(path_word(words, "stage"), command.words());
  const launch::RestartAdvice advice(command, ".");
  options.update({{"name", command.name()},
                  {"run_directory", path_word(words, "run-dir")},
                  {"steps", steps},
                  {"cpu_backend", backend},
                  {"checkpoints", path_word(words, "checkpoints")},
                  {"on_restart", advice.adapted(on_restart)},
                  {"start_from", path_word(words, "start-from")},
                  {"stage", path_word(words, "stage")},
                  {"stage_python", words["stage-python"].as<bool>()},
                  {"measures", measure == "on"},
                  {"suggestion", advice.suggestion()},
                  {"hides_cuda", environment_variable(comm::kUcxModulesVariable) == nullptr},
                  {"accelerator", may_have_accelerator()},
                  {"trial_seed", words["trial"].as<std::int64_t>()},
                  {"redirect_library", words.count("trial") > 0 ? redirect_library() : ""}});
  return options;
}

void set_python_variables(const cxxopts::ParseResult& words) {
  if (words.count("python-variable") == 0) return;
  for (const std::string& each : words["python-variable"].as<std::vector<std::string>>()) {
    const std::size_t equals = each.find('=');
    ::setenv(each.substr(0, equals).c_str(), each.substr(equals + 1).c_str(), 1);
  }
}

ContainerNeeds container_needs(const cxxopts::ParseResult& words, const launch::ScriptCommand& command) {
  return {
      .inputs = {command.words().front(), path_word(words, "start-from"), path_word(words, "stage")},
      .outputs = {path_word(words, "run-dir"), launch::checkpoint_directory(path_word(words, "checkpoints"))},
      .python = path_word(words, "python")};
}

int run_script(Context& context) {
  const launch::RunArguments given = launch::split_run_arguments(
      with_torchrun_variables({context.argv() + 1, context.argv() + context.argc()}));
  const auto words = parse_arguments(script_run_usage(), with_settings_variable(given.options));
  if (!words) return 0;
  const launch::ScriptCommand command(given.command);
  std::optional<launch::RankRequest> request = script_ranks(*words, given);
  enter_container(context, *words, container_needs(*words, command), request);
  const SignalWatch signals;  // a batch system may ask to stop while Python starts
  // A job with frozen code, or a container image, may have the script even if it does not exist here.
  if (environment_variable(slurm::kCodeVariable) == nullptr && (!request || request->container.empty()))
    command.require_file();
  nlohmann::json options = script_run_options(*words, command);
  const StoreRole role = store_role(*words, given, request.has_value());
  options["uses_store"] = role != StoreRole::none;
  options["agent"] = role == StoreRole::agent ? agent_options(context, *words, given) : nlohmann::json();
  std::vector<std::string> arguments{"run", options.dump()};
  if (given.numa_binding) {
    launch::check_binding_mode(*given.numa_binding);
    ::setenv(launch::kBindingVariable, given.numa_binding->c_str(), 1);
  }
  if (role != StoreRole::none) {
    reject_what_needs_mpi(*words);
    if (role == StoreRole::rank) ::setenv("TORCHELASTIC_RUN_ID", "none", 0);  // for read_launch()
  } else if (const auto code =
                 start_training(context, request, *words,
                                {.is_script = true, .checkpoints = path_word(*words, "checkpoints")})) {
    return *code;
  }
  if (context.rank() == 0 && !given.has_several_nodes())
    for (const std::string& warning : given.warnings)
      std::fprintf(stderr, "lockstep: warning: %s\n", warning.c_str());
  arguments.insert(arguments.end(), command.words().begin(), command.words().end());
  if (role == StoreRole::agent)
    exec_python({.python = path_word(*words, "python"), .setting = "--python", .arguments = arguments});
  check_gpus();
  undo_default_binding();
  if (given.numa_binding && !is_wrapped_rank()) launch::bind_near_gpu(*given.numa_binding);
  ::setenv(comm::kUcxModulesVariable, comm::kUcxModulesWithoutCuda, 0);
  context.begin_run(path_word(*words, "run-dir"));
  set_python_variables(*words);
  ::unsetenv(kSettingsVariable);  // or this rank would also attach
  exec_python({.python = path_word(*words, "python"),
               .setting = "--python",
               .arguments = arguments,
               .on_cpu = !may_have_accelerator(),
               // A script allocates its gradients in every step. Under torchrun, glibc's limit grows to this.
               .heap_block_mib = 32});
}

}  // namespace

const Command kRun{"run", "run a PyTorch script that was written for torchrun", run_script};

}  // namespace lockstep::cli
