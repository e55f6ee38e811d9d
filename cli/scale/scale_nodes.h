// `lockstep scale --nodes`: the command line is shared with `lockstep slurm`, which reads every option that
// is not the study's own. The node counts become rank counts, so the rest of the study sees only --ranks.
#pragma once

#include <cxxopts.hpp>
#include <optional>

#include "analysis/scaling/launch/jobs.h"
#include "cli/command.h"

namespace lockstep::cli {

struct ScaleRequest {
  cxxopts::ParseResult words;  ///< of scale_usage(); with --nodes, --ranks and --launcher are filled in
  std::vector<std::string> script = {};  ///< the command after `--`; empty: the study has a config
  // The other fields are set only with --nodes.
  scaling::StudyJobs jobs = {};
  launch::JobLauncher launcher = {};
  bool as_jobs = false;  ///< false: the study runs in the current allocation
};

/// Empty after --help. Changes SLURM_CPUS_PER_TASK where it must not decide the thread count, so call it
/// before a config is loaded. Throws Fault::config.
[[nodiscard]] std::optional<ScaleRequest> read_scale_request(const Context& context);

/// Makes the launches of `rounds` fill whole nodes. Does nothing without --nodes.
void place_on_nodes(const ScaleRequest& request, scaling::Rounds& rounds);

}  // namespace lockstep::cli
