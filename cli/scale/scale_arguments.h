// The command line of `lockstep scale`.
#pragma once

#include <cxxopts.hpp>
#include <optional>
#include <string>
#include <vector>

#include "analysis/scaling/launch/forecast.h"
#include "analysis/scaling/launch/rounds.h"
#include "analysis/scaling/plan.h"
#include "core/config/options.h"

namespace lockstep::cli {

[[nodiscard]] cxxopts::Options scale_usage();

/// The functions below throw Fault::config for invalid arguments.
/// How launches are started and repeated; `name` is the name of the config.
[[nodiscard]] scaling::Rounds rounds_of(const cxxopts::ParseResult& words, const std::string& name);
/// Cancels the trainings of a study that has no target, or that has --timing-only.
void limit_trainings(const cxxopts::ParseResult& words, const scaling::Study& study, scaling::Rounds& rounds);
/// Returns the number at the start of Slurm's environment variable `variable`, or 0 if it is not set.
[[nodiscard]] int slurm_count(const char* variable);

/// "mpirun --hostfile hosts": the launcher with the options that were given.
[[nodiscard]] std::string launcher_text(const cxxopts::ParseResult& words);
[[nodiscard]] std::optional<double> min_efficiency_of(const cxxopts::ParseResult& words);
[[nodiscard]] int steps_of(const cxxopts::ParseResult& words);
/// The result refers to `words`.
[[nodiscard]] scaling::ForecastRequest parse_forecast_request(const cxxopts::ParseResult& words);
/// Parses "1,2,4" into ascending rank counts of at most `most`; `option` appears in the error message.
[[nodiscard]] std::vector<int> parse_rank_counts(const std::string& option, const std::string& text,
                                                 std::int64_t most);
/// Gives all points of a study the same thread count: if the largest has more ranks than the Slurm job has
/// tasks, no launch follows --cpus-per-task. Changes the environment; call it before a config is loaded.
void keep_threads_equal(const cxxopts::ParseResult& words);
/// The rank counts, modes and sweep of the command line, without a batch size.
[[nodiscard]] scaling::Wanted wanted_sizes(const cxxopts::ParseResult& words, bool strong_by_default);
/// The study points requested by the config and the command line.
[[nodiscard]] scaling::Wanted wanted_of(const cxxopts::ParseResult& words, const Config& config);

}  // namespace lockstep::cli
