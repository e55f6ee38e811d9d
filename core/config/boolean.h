// The spellings of booleans, shared by settings, tables and label lists.
#pragma once

#include <optional>
#include <string>
#include <string_view>

namespace lockstep {

/// Parses true/false, yes/no and on/off in any letter case. Returns nothing for other text.
[[nodiscard]] std::optional<bool> parse_boolean(std::string_view text);

/// The entry of `choices` ("auto|on|off") with the same boolean value as `text`, or that differs from it
/// only in letter case; or else `text` itself.
[[nodiscard]] std::string boolean_choice(std::string_view choices, std::string_view text);

}  // namespace lockstep
