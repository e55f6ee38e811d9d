// Splitting, joining and parsing of plain text.
#pragma once

#include <charconv>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep {

/// Returns the texts between the separators, including empty ones.
[[nodiscard]] inline std::vector<std::string> split_all(std::string_view text, char separator) {
  std::vector<std::string> parts;
  for (std::size_t at = 0; at <= text.size(); at += parts.back().size() + 1)
    parts.emplace_back(text.substr(at, text.find(separator, at) - at));
  return parts;
}

/// Like split_all(), but a separator may end the list, and an empty text has no items.
[[nodiscard]] inline std::vector<std::string> list_items(std::string_view text, char separator = ',') {
  std::vector<std::string> items = split_all(text, separator);
  if (items.back().empty()) items.pop_back();
  return items;
}

/// Joins the texts that `text_of` gives for the items. Empty texts at the start get no separator.
template <class Items, class TextOf = std::identity>
[[nodiscard]] std::string join_texts(const Items& items, std::string_view separator, TextOf text_of = {}) {
  std::string text;
  for (const auto& item : items)
    text.append(text.empty() ? "" : separator).append(std::invoke(text_of, item));
  return text;
}

/// Returns the number that is the whole of `text`, in the syntax of std::from_chars().
template <class Number>
[[nodiscard]] std::optional<Number> parse_number(std::string_view text) {
  Number value{};
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (error != std::errc() || end != text.data() + text.size()) return std::nullopt;
  return value;
}

}  // namespace lockstep
