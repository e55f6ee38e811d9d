// The launches of a script in a study: `lockstep run --steps N`. Placeholders in the script's arguments are
// replaced for each launch: {batch} (per rank), {global_batch}, {ranks}, {nodes}, {ranks_per_node}, {seed},
// and {run_dir}, an empty directory that is deleted afterwards.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "analysis/scaling/launch/rounds.h"
#include "core/error.h"

namespace lockstep::scaling {

/// The arguments of `lockstep` for a timed launch in `folder`, or for a whole training if it has a `seed`.
/// Throws Fault::config if a placeholder has no value.
[[nodiscard]] std::vector<std::string> script_arguments(const ScriptStudy& script, const Rounds& rounds,
                                                        const Point& point, const std::string& folder,
                                                        std::optional<std::int64_t> seed = std::nullopt);

/// The script ended without any optimizer step.
struct NoSteps : Error {
  using Error::Error;
};

/// Reads the finished launch in `folder`, and adds its description to `point` and `study`. Throws NoSteps, or
/// Fault::config if it made too few steps.
[[nodiscard]] Launch read_script_launch(const std::string& folder, int wanted_steps, Point& point,
                                        Study& study);

}  // namespace lockstep::scaling
