// The option -n, with which a command starts its own ranks.
#pragma once

#include <cxxopts.hpp>
#include <optional>

#include "cli/command.h"
#include "launch/ranks/launch_command.h"
#include "launch/ranks/restarts.h"

namespace lockstep::cli {

/// Whether the user's own mpirun or srun has started this process. A shell of `srun --pty` does not count.
[[nodiscard]] bool has_outer_launcher();

/// Throws Fault::config with `hint` if the user's own launcher has started this process, unless it is the
/// only task of srun. `starter` is the option or command that would start ranks.
void reject_outer_launcher(const std::string& starter, const std::string& hint);

/// Adds -n and --ranks, or only the latter.
void add_ranks_option(cxxopts::Options& options, bool with_short_name = true);

/// Empty without that option.
[[nodiscard]] std::optional<launch::RankRequest> requested_ranks(const cxxopts::ParseResult& words);

/// Runs the whole command line on the requested ranks, and returns their exit code. Returns nothing if this
/// process is to do the work: it is one of those ranks, or the only one. Call it before any thread starts.
/// Throws Fault::config if a launcher has already started several ranks.
[[nodiscard]] std::optional<int> start_ranks(const Context& context,
                                             const std::optional<launch::RankRequest>& request);

/// Adds --max-restarts.
void add_restarts_option(cxxopts::Options& options);

/// Like start_ranks(), for a command that handles the stop signals and has the options --run-dir and
/// --max-restarts. With --max-restarts, even a single rank gets a supervisor.
[[nodiscard]] std::optional<int> start_training(const Context& context,
                                                const std::optional<launch::RankRequest>& request,
                                                const cxxopts::ParseResult& words,
                                                launch::TrainingCommand training = {});

}  // namespace lockstep::cli
