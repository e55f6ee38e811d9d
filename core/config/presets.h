// Presets: names for groups of settings. They are the rows of the kind `preset`, and the summary of a row is
// the YAML of its settings. A preset is expanded where it is chosen, below the other settings of that file or
// command line. A resolved config thus holds every value, and a run does not depend on the table later.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "core/config/config_keys.h"

namespace lockstep {

inline constexpr const char* kPresetKey = "preset.name";
/// Origin of the values that a preset has set. Choosing another preset removes them.
inline constexpr const char* kPresetOrigin = "preset";

using GivenMap = std::map<std::string, Given, std::less<>>;

/// Adds the settings of the preset that `given` selects, except those that it sets itself.
void complete_from_preset(const KnownKeys& known, GivenMap& given);

/// If `overrides` select a preset, puts its settings into `given`. The caller then applies the overrides.
void apply_preset_among(const std::vector<std::string>& overrides, const KnownKeys& known, GivenMap& given);

/// A note on the selected preset's settings, and on those that were given other values. Empty without one.
[[nodiscard]] std::string preset_text(const Config& config);

}  // namespace lockstep
