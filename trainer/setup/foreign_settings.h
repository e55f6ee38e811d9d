// Settings by the names that other trainers give them, for answers to who writes those.
#pragma once

#include <string_view>
#include <utility>
#include <vector>

namespace lockstep::trainer {

/// Pairs: their name, ours.
[[nodiscard]] std::vector<std::pair<std::string_view, std::string_view>> names_elsewhere();

}  // namespace lockstep::trainer
