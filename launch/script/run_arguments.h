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
  std::vector<std::string> warnings = {};          ///< about options that have no effect
};

/// Throws Fault::config, with what to use instead, for options of torchrun that ask for several nodes or that
/// would change what the script computes.
[[nodiscard]] RunArguments split_run_arguments(const std::vector<std::string>& arguments);

}  // namespace lockstep::launch
