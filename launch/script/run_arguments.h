// Splits the arguments of `lockstep run` into its own options, those of torchrun, and the script's command.
// torchrun's options may be spelled as argparse allows: with underscores, with "=", or by a unique prefix.
#pragma once

#include <optional>
#include <string>
#include <vector>

namespace lockstep::launch {

struct RunArguments {
  std::vector<std::string> options = {};           ///< Lockstep's own and unknown ones, with their values
  std::vector<std::string> command = {};           ///< SCRIPT ARGS, or -m MODULE ARGS
  std::optional<std::string> nproc_per_node = {};  ///< as given
  std::optional<std::string> numa_binding = {};    ///< as given
  std::vector<std::string> warnings = {};          ///< about options that have no effect on one node
  std::optional<std::string> nnodes = {};          ///< as given
  std::string node_rank = "0";
  bool has_meeting_place = false;
  std::vector<std::string> of_agent = {};  ///< the options for torchrun's agent, on several nodes

  [[nodiscard]] bool has_several_nodes() const { return nnodes && *nnodes != "1" && *nnodes != "1:1"; }
};

/// The options that torchrun would take from PET_ variables, as Kubeflow sets them.
[[nodiscard]] std::vector<std::string> options_from_variables();

/// Throws Fault::config, with what to use instead, for options of torchrun that would change what the script
/// computes, and for several nodes that cannot meet.
[[nodiscard]] RunArguments split_run_arguments(const std::vector<std::string>& arguments);

}  // namespace lockstep::launch
