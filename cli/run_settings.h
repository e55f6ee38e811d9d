// The settings of a script, from `lockstep run --set` or from the variable LOCKSTEP, as
// python/lockstep/_run/options.py reads them.
#pragma once

#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

namespace lockstep::cli {

inline constexpr const char* kSettingsVariable = "LOCKSTEP";

/// Returns the "key=value" settings in the value of that variable. A word without a key is a compressor.
[[nodiscard]] std::vector<std::string> settings_in(const std::string& text);

/// Returns the fields of Options that follow from the settings. Throws Fault::config for an invalid one.
[[nodiscard]] nlohmann::json script_settings(const std::vector<std::string>& overrides);

/// The same for a rank that another launcher has started, from the value of the variable. It also throws for
/// the settings that need `lockstep run`.
[[nodiscard]] nlohmann::json attached_settings(const std::string& text);

}  // namespace lockstep::cli
