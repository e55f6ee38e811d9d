// The host's clock for measuring how long something takes.
#pragma once

#include <chrono>

namespace lockstep {

/// Seconds since some point in the past, the same for all threads of a process. Never goes back.
[[nodiscard]] inline double now_s() {
  return std::chrono::duration<double>(std::chrono::steady_clock::now().time_since_epoch()).count();
}

}  // namespace lockstep
