// Reading and writing UTF-8 code points (RFC 3629: no overlong forms, no surrogates).
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

namespace lockstep::data {

struct CodePoint {
  std::uint32_t value = 0;
  std::size_t bytes = 0;  ///< 0: the text is not UTF-8 at this position
};

/// The code point that starts at text[position]; position < text.size().
[[nodiscard]] CodePoint code_point_at(std::string_view text, std::size_t position) noexcept;
/// How many bytes of `text` stand before a character that its end cuts off; all when there is none. What is
/// before them may still be no UTF-8.
[[nodiscard]] std::size_t whole_characters(std::string_view text) noexcept;
/// Appends `value`, a valid code point.
void append_code_point(std::string& text, std::uint32_t value);

/// The byte-order mark U+FEFF, which some programs write before UTF-8 text.
inline constexpr std::string_view kUtf8Mark = "\xef\xbb\xbf";
/// Puts "\n" for each "\r\n" and each other "\r" from position `from` on, as Python's text files do, and
/// returns how many there were.
std::size_t unify_line_ends(std::string& text, std::size_t from);

}  // namespace lockstep::data
