// What keeps the result of a test independent of the machine's speed, where a virtual clock cannot.
#pragma once

#include <chrono>
#include <functional>
#include <thread>

namespace lockstep {

/// A test that waits this long has hung. No healthy wait comes near it, even on an overloaded machine.
inline constexpr int kHung_s = 900;
/// The duration of something that must not be waited for.
inline constexpr int kNever_s = 4 * kHung_s;

/// Polls `condition`, and returns false if it does not hold within kHung_s.
inline bool eventually(const std::function<bool()>& condition) {
  const auto end = std::chrono::steady_clock::now() + std::chrono::seconds(kHung_s);
  while (!condition()) {
    if (std::chrono::steady_clock::now() > end) return false;
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
  }
  return true;
}

/// For a test that needs a real duration to exceed the machine's own delays, such as a deadline that only the
/// planted fault may miss. Calls `attempt` with 1, 4, 16 and 64 as the factor for that duration, until it
/// returns true. The caller then checks the result of the last attempt.
inline void with_growing_margin(const std::function<bool(int factor)>& attempt) {
  for (const int factor : {1, 4, 16, 64})
    if (attempt(factor)) return;
}

}  // namespace lockstep
