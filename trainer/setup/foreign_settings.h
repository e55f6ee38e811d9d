// Other frameworks' names for settings, used to suggest the right key for an unknown one.
#pragma once

#include <string_view>
#include <utility>
#include <vector>

namespace lockstep::trainer {

/// Pairs of (foreign name, Lockstep key).
[[nodiscard]] std::vector<std::pair<std::string_view, std::string_view>> foreign_settings();

}  // namespace lockstep::trainer
