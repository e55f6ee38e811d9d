// The options --apptainer and --container-command of `lockstep run`, `check` and `doctor`.
#pragma once

#include <cxxopts.hpp>
#include <optional>
#include <string>
#include <vector>

#include "cli/command.h"
#include "launch/ranks/launch_command.h"

namespace lockstep::cli {

void add_container_options(cxxopts::Options& options);

/// What a command needs in the container, in addition to the working and temporary directories.
struct ContainerNeeds {
  std::vector<std::string> inputs = {};   ///< files or directories; they may be empty or missing
  std::vector<std::string> outputs = {};  ///< directories, which are created; they may be empty
  std::string python = "python3";
};

/// Enters the container that --apptainer or --container-command names, if one is given. It replaces this
/// process with the same command in the container, where -n then starts the ranks. If `request` needs srun,
/// each rank gets its own container instead, and the call returns with `context` and `request` prepared for
/// start_ranks(). Throws Fault::config.
void enter_container(Context& context, const cxxopts::ParseResult& words, const ContainerNeeds& needs,
                     std::optional<launch::RankRequest>& request);

}  // namespace lockstep::cli
