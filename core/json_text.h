// JSON parsing with size limits. Every file reader must use parse_json(): the JSON library recurses to the
// nesting depth when it builds, copies or prints a value, and a value takes up to 40 times the memory of its
// text. Header-only: users must link the JSON library.
#pragma once

#include <cstddef>
#include <string_view>

#include <nlohmann/json.hpp>

namespace lockstep {

/// Valid inputs nest 4 deep (a tensor's shape in a safetensors header).
inline constexpr std::size_t kMaxJsonDepth = 32;
/// The safetensors format's own limit on its header.
inline constexpr std::size_t kMaxJsonBytes = 100'000'000;
/// Limit on the elements of all arrays and objects, which keeps memory below 0.5 GB. A large vocabulary has
/// 256,000; a header of 100,000 tensors has 800,000.
inline constexpr std::size_t kMaxJsonValues = 4'000'000;

/// Whether `text` is within these limits. Inspects only brackets, commas and quotes.
[[nodiscard]] constexpr bool json_within_limits(std::string_view text) noexcept {
  if (text.size() > kMaxJsonBytes) return false;
  std::size_t depth = 0;
  std::size_t values = 0;
  bool quoted = false;
  for (std::size_t at = 0; at < text.size(); ++at) {
    const char c = text[at];
    if (quoted && c == '\\') ++at;
    if (c == '"') quoted = !quoted;
    if (quoted) continue;
    if (c == '[' || c == '{') ++depth;
    if ((c == ']' || c == '}') && depth > 0) --depth;
    if (c == '[' || c == '{' || c == ',') ++values;
    if (depth > kMaxJsonDepth || values > kMaxJsonValues) return false;
  }
  return true;
}

/// Parses `text`. Returns a discarded value (which has no JSON type) if it is invalid or exceeds the limits.
template <class Json = nlohmann::json>
[[nodiscard]] Json parse_json(std::string_view text);

}  // namespace lockstep
