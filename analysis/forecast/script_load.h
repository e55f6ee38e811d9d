// The step of a script, for a forecast from its scaling study. The study has recorded the parameter shapes of
// its DistributedDataParallel model, and how many bytes that all-reduces.
#pragma once

#include <string>
#include <vector>

#include "analysis/forecast/load.h"
#include "analysis/scaling/study.h"

namespace lockstep::forecast {

/// The settings of `lockstep train` that communicate as the script did, with `overrides`. Throws
/// Fault::config for one that `lockstep run` does not have, other than the batch size.
[[nodiscard]] Config script_config(const scaling::Study& study, const std::vector<std::string>& overrides);

/// Throws Fault::config if the study has not recorded a DDP model.
[[nodiscard]] StepLoad script_load(const scaling::Study& study, const Config& config);

}  // namespace lockstep::forecast
