// Parses durations in settings.
#pragma once

#include <string>

namespace lockstep::trainer {

/// "90m", "1h30m", "45s", "12:00:00" and "2-12:00:00" (days) in seconds. Throws Fault::config naming `key`.
[[nodiscard]] double duration_s(const std::string& text, const std::string& key);

}  // namespace lockstep::trainer
