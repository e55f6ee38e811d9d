// UTF-8, RFC 3629.
#include "data/io/utf8.h"

#include <array>

namespace lockstep::data {
namespace {

/// Bytes announced by a first byte, 0 when it cannot start a character.
std::size_t announced(unsigned char first) noexcept {
  if (first < 0x80) return 1;
  if (first < 0xc2 || first > 0xf4) return 0;
  return first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4;
}

}  // namespace

CodePoint code_point_at(std::string_view text, std::size_t position) noexcept {
  const auto first = static_cast<unsigned char>(text[position]);
  const std::size_t bytes = announced(first);
  if (bytes == 1) return {first, 1};
  if (bytes == 0 || position + bytes > text.size()) return {};
  std::uint32_t value = first & (0xffu >> (bytes + 1));
  for (std::size_t i = 1; i < bytes; ++i) {
    const auto next = static_cast<unsigned char>(text[position + i]);
    if ((next & 0xc0u) != 0x80u) return {};
    value = value << 6 | (next & 0x3fu);
  }
  // The smallest value that needs this many bytes: anything below is an overlong form.
  constexpr std::array<std::uint32_t, 5> kSmallest{0, 0, 0x80, 0x800, 0x10000};
  const bool surrogate = value >= 0xd800 && value <= 0xdfff;
  if (value < kSmallest[bytes] || value > 0x10ffff || surrogate) return {};
  return {value, bytes};
}

std::size_t whole_characters(std::string_view text) noexcept {
  for (std::size_t tail = 1; tail < 4 && tail <= text.size(); ++tail) {
    const auto byte = static_cast<unsigned char>(text[text.size() - tail]);
    if ((byte & 0xc0u) != 0x80u) return announced(byte) > tail ? text.size() - tail : text.size();
  }
  return text.size();
}

void append_code_point(std::string& text, std::uint32_t value) {
  const auto tail = [&](int shift) { text += static_cast<char>(0x80 | ((value >> shift) & 0x3f)); };
  if (value < 0x80) {
    text += static_cast<char>(value);
  } else if (value < 0x800) {
    text += static_cast<char>(0xc0 | (value >> 6));
    tail(0);
  } else if (value < 0x10000) {
    text += static_cast<char>(0xe0 | (value >> 12));
    tail(6);
    tail(0);
  } else {
    text += static_cast<char>(0xf0 | (value >> 18));
    tail(12);
    tail(6);
    tail(0);
  }
}

std::size_t unify_line_ends(std::string& text, std::size_t from) {
  std::size_t kept = from, found = 0;
  for (std::size_t at = from; at < text.size(); ++at) {
    const bool other = text[at] == '\r';
    found += other ? 1 : 0;
    if (other && at + 1 < text.size() && text[at + 1] == '\n') continue;
    text[kept++] = other ? '\n' : text[at];
  }
  text.resize(kept);
  return found;
}

}  // namespace lockstep::data
