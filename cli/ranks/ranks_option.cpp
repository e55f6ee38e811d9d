#include "cli/ranks/ranks_option.h"

#include <unistd.h>

#include <cstdio>

#include "cli/config_file.h"
#include "cli/installation.h"
#include "core/system/wrapped_rank.h"
#include "job/frontend/python.h"
#include "launch/ranks/gpu_binding.h"
#include "launch/ranks/supervisor.h"

namespace lockstep::cli {

bool has_outer_launcher() {
  const Launcher launcher = read_launch().launcher;
  if (launcher == Launcher::none || is_wrapped_rank()) return false;
  return launcher != Launcher::srun || environment_variable("SLURM_PTY_PORT") == nullptr;
}

void reject_outer_launcher(const std::string& starter, const std::string& hint) {
  const Launch outer = read_launch();
  const bool is_srun = outer.launcher == Launcher::srun;
  if (!has_outer_launcher() || (is_srun && outer.ranks <= 1)) return;
  throw Error(Fault::config,
              starter + " starts its own ranks, but " + (is_srun ? "srun" : "a launcher") +
                  " has already started " + std::to_string(outer.ranks),
              hint);
}

void add_ranks_option(cxxopts::Options& options, bool with_short_name) {
  options.add_options()(with_short_name ? "n,ranks" : "ranks",
                        "start this many ranks, with srun in a Slurm allocation and otherwise with mpirun; "
                        "gpu: one per GPU; cpu: one per core",
                        cxxopts::value<std::string>(), "N");
}

std::optional<launch::RankRequest> requested_ranks(const cxxopts::ParseResult& words) {
  if (words.count("ranks") == 0) return std::nullopt;
  return launch::RankRequest{words["ranks"].as<std::string>()};
}

void add_restarts_option(cxxopts::Options& options) {
  options.add_options()(
      "max-restarts",
      "launch the ranks again up to this many times, after a failure or a stop near the memory limit",
      cxxopts::value<int>()->default_value("0"), "N");
}

namespace {

bool is_started_rank() { return is_wrapped_rank() || trainer::python_frontend() != nullptr; }

std::vector<std::string> own_command(const Context& context) {
  std::vector<std::string> command = context.arguments();
  command.insert(command.begin(), program_path());
  return command;
}

launch::LaunchCommand plan_own_ranks(const launch::RankRequest& request) {
  reject_outer_launcher(
      request.one_node ? "--nproc-per-node" : "-n",
      "omit srun or mpirun, and pass the ranks of all nodes with -n; or omit the option, and let the "
      "launcher start one process per rank");
  launch::LaunchCommand launch = launch::plan_launch(request, comm::mpi_library());
  if (const char* const binding = environment_variable(launch::kBindingVariable);
      binding && *binding != '\0') {
    launch::check_binding_mode(binding);
    launch.of_ranks[launch::kBindingVariable] = binding;
  }
  return launch;
}

}  // namespace

std::optional<int> start_ranks(const Context& context, const std::optional<launch::RankRequest>& request) {
  if (!request || is_started_rank()) return std::nullopt;
  const launch::LaunchCommand launch = plan_own_ranks(*request);
  if (launch.words.empty()) return std::nullopt;
  return launch::supervise(launch, own_command(context), false).code;
}

std::optional<int> start_training(const Context& context, const std::optional<launch::RankRequest>& request,
                                  const cxxopts::ParseResult& words, launch::TrainingCommand training) {
  training.max_restarts = words["max-restarts"].as<int>();
  training.run_directory = path_word(words, "run-dir");
  if (training.max_restarts < 0)
    throw Error(Fault::config, "--max-restarts cannot be negative", "omit it for no restarts");
  if (is_started_rank()) return std::nullopt;
  if (!request && training.max_restarts > 0 && has_outer_launcher()) {
    if (context.rank() == 0)
      std::fprintf(stderr,
                   "lockstep: warning: --max-restarts has no effect under your own launcher: use -n, or a "
                   "job of `lockstep slurm`\n");
    return std::nullopt;
  }
  const launch::LaunchCommand launch = request ? plan_own_ranks(*request) : launch::LaunchCommand();
  if (launch.words.empty() && training.max_restarts == 0) return std::nullopt;
  return launch::supervise_training(launch, own_command(context), training);
}

}  // namespace lockstep::cli
