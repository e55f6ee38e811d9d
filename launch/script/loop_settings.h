// The settings of programs that have their own training loop: scripts under `lockstep run`, and callers of
// lockstep/collectives.h.
#pragma once

#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::launch {

/// Returns the defaults of those sections of the trainer's `schema` that apply, and of a script's own.
[[nodiscard]] Config loop_config(Schema schema);

/// Throws Fault::config for a rule, or a setting of one, that needs Lockstep's training loop.
void check_loop_rule(const Config& config);

/// `base` with "key=value" overrides. Throws Fault::config for settings that need Lockstep's trainer.
[[nodiscard]] Config with_loop_settings(const Config& base, const std::vector<std::string>& overrides);
/// The same for the Python package, which also has presets, some rules and compress.name=auto.
[[nodiscard]] Config with_python_settings(const Config& base, const std::vector<std::string>& overrides);
/// The same for a script under `lockstep run`, which also accepts fsdp.* and some settings of run.*.
[[nodiscard]] Config with_script_settings(const Config& base, std::vector<std::string> overrides);

/// Returns checked `overrides` with the settings of each preset in its place.
[[nodiscard]] std::vector<std::string> without_presets(const Config& defaults,
                                                       const std::vector<std::string>& overrides);

/// Returns the fields of CompressionPlan in python/lockstep/_base/compression_plan.py.
[[nodiscard]] nlohmann::json compression_plan(const Config& config);

}  // namespace lockstep::launch
