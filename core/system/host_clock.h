// The host clock for measuring durations.
#pragma once

#include <chrono>

namespace lockstep {

/// Monotonic seconds since an arbitrary origin, which all threads of a process share.
[[nodiscard]] inline double now_s() {
  return std::chrono::duration<double>(std::chrono::steady_clock::now().time_since_epoch()).count();
}

}  // namespace lockstep
