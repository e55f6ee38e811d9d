// `lockstep scale [OPTIONS] -- train.py ARGUMENTS`: the study of a script that `lockstep run` launches.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "cli/scale/scale_nodes.h"

namespace lockstep::cli {

/// Whether the arguments after `--` are a script's command line. `--` may also precede a config, which can be
/// a Python file with a function model().
[[nodiscard]] bool is_script_command(const std::vector<std::string>& words);

/// Throws Fault::config for options that apply only to the other kind of study.
void refuse_foreign_options(const ScaleRequest& request);

/// The points and description of the study, without measurements. Throws Fault::config.
[[nodiscard]] scaling::Study plan_script_study(const ScaleRequest& request);

/// Makes `rounds` launch the script of `study`. Throws Fault::config if a point cannot be launched.
void launch_script(const scaling::Study& study, scaling::Rounds& rounds);

/// Returns a hash of the config's own compressor and of the packages that contain it, or an empty text.
[[nodiscard]] std::string compressor_hash(const Config& config);

}  // namespace lockstep::cli
