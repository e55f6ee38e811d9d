#include "core/config/boolean.h"

#include <algorithm>
#include <cctype>

namespace lockstep {

std::optional<bool> parse_boolean(std::string_view text) {
  const auto is = [&](std::string_view word) {
    return std::ranges::equal(text, word,
                              [](unsigned char a, unsigned char b) { return std::tolower(a) == b; });
  };
  if (is("true") || is("yes") || is("on")) return true;
  if (is("false") || is("no") || is("off")) return false;
  return std::nullopt;
}

std::string boolean_choice(std::string_view choices, std::string_view text) {
  const std::optional<bool> value = parse_boolean(text);
  while (value.has_value() && !choices.empty()) {
    const std::string_view choice = choices.substr(0, choices.find('|'));
    if (parse_boolean(choice) == value) return std::string(choice);
    choices.remove_prefix(std::min(choice.size() + 1, choices.size()));
  }
  return std::string(text);
}

}  // namespace lockstep
