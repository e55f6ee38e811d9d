// `lockstep scale --nodes`: the command line is shared with `lockstep slurm`, which reads every option that
// is not the study's own. The node counts become rank counts, so the rest of the study sees only --ranks.
#pragma once

#include <cxxopts.hpp>
#include <optional>
#include <string>
#include <vector>

#include "cli/command.h"
#include "cli/scale/scale_rounds.h"
#include "cli/slurm_arguments.h"
#include "cli/slurm_request.h"

namespace lockstep::cli {

struct ScaleRequest {
  cxxopts::ParseResult words;  ///< of scale_usage(); with --nodes, --ranks and --launcher are filled in
  // The other fields are set only with --nodes.
  std::vector<int> nodes = {};
  int ranks_per_node = 0;
  JobLauncher launcher = {};
  bool as_jobs = false;                   ///< false: the study runs in the current allocation
  SlurmArguments slurm = {};              ///< without --nodes
  std::vector<std::string> for_job = {};  ///< the study's own options that its jobs repeat
  bool force = false;
  std::string script_directory = {};
};

/// Empty after --help. Changes SLURM_CPUS_PER_TASK where it must not decide the thread count, so call it
/// before a config is loaded. Throws Fault::config.
[[nodiscard]] std::optional<ScaleRequest> read_scale_request(const Context& context);

/// What `lockstep slurm` would submit on `nodes` nodes.
[[nodiscard]] SlurmRequest slurm_request_for(const SlurmArguments& arguments, int nodes);

/// Makes the launches of `rounds` fill whole nodes. Does nothing without --nodes.
void place_on_nodes(const ScaleRequest& request, Rounds& rounds);

}  // namespace lockstep::cli
