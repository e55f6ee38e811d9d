// Presets: names for groups of settings. They are the rows of the kind `preset`, and the summary of a row is
// the YAML of its settings. A preset is expanded where it is chosen, below the other settings of a file, and
// in order on a command line. A resolved config thus holds every value, and a run does not depend on the
// table later.
#pragma once

#include <map>
#include <string>

#include "core/config/config_keys.h"

namespace lockstep {

inline constexpr const char* kPresetKey = "preset.name";

/// Whether a preset has set a value with this origin, which is "from preset NAME".
[[nodiscard]] bool is_preset_origin(const std::string& origin);

using GivenMap = std::map<std::string, Given, std::less<>>;

/// Removes the values of other presets than the one that `given` selects, and adds that one's values. These
/// replace other values if `overrides`, and otherwise only defaults.
void expand_preset(const KnownKeys& known, bool overrides, GivenMap& given);

/// Returns the settings of the selected preset.
[[nodiscard]] GivenMap preset_values(const Config& config);

/// A note on the selected preset's settings, and on those that were given other values. Empty without one.
[[nodiscard]] std::string preset_text(const Config& config);

}  // namespace lockstep
