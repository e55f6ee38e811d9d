#include "cli/ranks/ranks_option.h"

#include <unistd.h>

#include "cli/installation.h"
#include "core/system/wrapped_rank.h"
#include "tools/ranks/gpu_binding.h"
#include "tools/ranks/supervisor.h"
#include "trainer/external/python.h"

namespace lockstep::cli {

bool has_outer_launcher() {
  const Launcher launcher = read_launch().launcher;
  if (launcher == Launcher::none || is_wrapped_rank()) return false;
  return launcher != Launcher::srun || environment_variable("SLURM_PTY_PORT") == nullptr;
}

void add_ranks_option(cxxopts::Options& options, bool with_short_name) {
  options.add_options()(with_short_name ? "n,ranks" : "ranks",
                        "start this many ranks, with srun in a Slurm allocation and otherwise with mpirun; "
                        "gpu: one per GPU; cpu: one per core",
                        cxxopts::value<std::string>(), "N");
}

std::optional<ranks::RankRequest> requested_ranks(const cxxopts::ParseResult& words) {
  if (words.count("ranks") == 0) return std::nullopt;
  return ranks::RankRequest{words["ranks"].as<std::string>()};
}

std::optional<int> start_ranks(const Context& context, const std::optional<ranks::RankRequest>& request,
                               StopSignals signals) {
  if (!request || is_wrapped_rank() || trainer::python_frontend() != nullptr) return std::nullopt;
  if (const Launch outer = read_launch();
      has_outer_launcher() && (outer.launcher != Launcher::srun || outer.ranks > 1))
    throw Error(
        Fault::config,
        std::string(request->one_node ? "--nproc-per-node" : "-n") + " starts its own ranks, but " +
            (outer.launcher == Launcher::srun ? "srun" : "a launcher") + " has already started " +
            std::to_string(outer.ranks),
        "omit srun or mpirun, and pass the ranks of all nodes with -n; or omit the option, and let the "
        "launcher start one process per rank");
  ranks::LaunchCommand launch = ranks::plan_launch(*request, comm::mpi_library());
  if (const char* const binding = environment_variable(ranks::kBindingVariable);
      binding && *binding != '\0') {
    ranks::check_binding_mode(binding);
    launch.of_ranks[ranks::kBindingVariable] = binding;
  }
  if (launch.words.empty()) return std::nullopt;
  std::vector<std::string> command = context.arguments();
  command.insert(command.begin(), program_path());
  return ranks::supervise(launch, command, signals == StopSignals::handled);
}

}  // namespace lockstep::cli
