// A config with one key changed by the program: where data really lies.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

/// Text as YAML that reads back as the same text.
[[nodiscard]] std::string quoted(const std::string& text);
/// The same config with `key` set to a list of texts.
[[nodiscard]] Config with_texts(const Config& config, const std::string& key,
                                const std::vector<std::string>& texts);

}  // namespace lockstep::trainer
