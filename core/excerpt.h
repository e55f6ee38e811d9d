// Quoting of untrusted input, of any length and content, in messages.
#pragma once

#include <string>
#include <string_view>

namespace lockstep {

/// The first line, truncated to 100 characters, with characters that are unsafe for a terminal replaced by
/// `?`.
[[nodiscard]] std::string excerpt(std::string_view text);

/// Drops the middle of a message longer than 1,200 characters, keeping the subject at its start and the
/// reason at its end.
[[nodiscard]] std::string readable(const std::string& sentence);

}  // namespace lockstep
