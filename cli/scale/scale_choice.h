// The settings that `lockstep scale --choose` compares.
#pragma once

#include "analysis/scaling/plan.h"
#include "cli/scale/scale_nodes.h"

namespace lockstep::cli {

/// With --choose, reduces `wanted` to one size, and gives it the uncompressed baseline followed by the
/// candidates: those of --sweep, or else the ladder. `config` has the user's own settings. Throws
/// Fault::config for options that contradict a choice.
void plan_choice(const ScaleRequest& request, const Config& config, scaling::Wanted& wanted);

/// Records --choose in the study. Throws Fault::config for a target that the study cannot follow in the log
/// of a training.
void describe_choice(const cxxopts::ParseResult& words, scaling::Study& study);

}  // namespace lockstep::cli
