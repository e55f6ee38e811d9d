// Whether and how often a training run evaluates, and the settings that depend on that.
#pragma once

#include <cstdint>

#include "core/config/options.h"
#include "trainer/setup/run_plan.h"

namespace lockstep::trainer {

/// False with eval.split none.
[[nodiscard]] bool evaluates(const Config& config);
/// Throws Fault::config unless evaluates().
void require_evaluation_split(const Config& config);

/// Steps between two evaluations; 0: at most one, at the end.
[[nodiscard]] std::int64_t evaluation_interval(const Config& config, std::int64_t steps_per_epoch);

/// Adds the conflicts and notes of these settings to `plan`. Throws Fault::config if one is malformed.
void check_evaluation_settings(const Config& config, RunPlan& plan);

}  // namespace lockstep::trainer
