// Reports the settings that have no effect in a run, and rejects sweeps over them.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

/// Returns the settings of a training run that have had no effect so far.
[[nodiscard]] std::vector<UnusedSetting> unused_in_training(const Config& config);

/// The error for a sweep over a setting that has no effect in any of its variants. `why` may be empty.
[[nodiscard]] Error idle_sweep_error(const std::string& key, const std::string& why);

/// Throws idle_sweep_error() if planning shows that one of the `swept` overrides has no effect in any of the
/// `variants`. Their plans must have been made. Other idle settings show only when a variant runs.
void require_effect(const std::vector<Config>& variants, const std::vector<std::string>& swept);

}  // namespace lockstep::trainer
