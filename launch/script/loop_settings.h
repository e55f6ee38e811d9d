// The settings of programs that have their own training loop: scripts under `lockstep run`, and callers of
// lockstep/collectives.h.
#pragma once

#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::launch {

[[nodiscard]] Config default_loop_config();

/// `base` with "key=value" overrides. Throws Fault::config for settings that need Lockstep's trainer.
[[nodiscard]] Config with_loop_settings(const Config& base, const std::vector<std::string>& overrides);
/// The same for the Python package, which also has presets, some rules and compress.name=auto.
[[nodiscard]] Config with_python_settings(const Config& base, const std::vector<std::string>& overrides);
/// The same for a script under `lockstep run`, which also accepts fsdp.* and some settings of run.*.
[[nodiscard]] Config with_script_settings(const Config& base, std::vector<std::string> overrides);

/// Returns checked `overrides` with the settings of each preset in its place.
[[nodiscard]] std::vector<std::string> without_presets(const std::vector<std::string>& overrides);

/// Returns the fields of CompressionPlan in python/lockstep/_base/compression_plan.py.
[[nodiscard]] nlohmann::json compression_plan(const Config& config);

}  // namespace lockstep::launch
