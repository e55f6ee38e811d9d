// Overrides one key of a config programmatically, for example with resolved data paths.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

/// Quotes `text` as a YAML string.
[[nodiscard]] std::string quoted(const std::string& text);
/// A copy of `config` with `key` set to a list of strings.
[[nodiscard]] Config with_texts(const Config& config, const std::string& key,
                                const std::vector<std::string>& texts);

}  // namespace lockstep::trainer
