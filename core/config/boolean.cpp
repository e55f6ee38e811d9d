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
  const auto same_letter = [](unsigned char a, unsigned char b) {
    return std::tolower(a) == std::tolower(b);
  };
  while (!choices.empty()) {
    const std::string_view choice = choices.substr(0, choices.find('|'));
    if (value ? parse_boolean(choice) == value : std::ranges::equal(choice, text, same_letter))
      return std::string(choice);
    choices.remove_prefix(std::min(choice.size() + 1, choices.size()));
  }
  return std::string(text);
}

}  // namespace lockstep
