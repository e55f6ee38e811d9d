// What keeps the result of a test independent of the machine's speed, where a virtual clock cannot.
#pragma once

#include <chrono>
#include <functional>
#include <iostream>
#include <string_view>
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

/// The result of an attempt of with_growing_margin().
enum class Timing { on_time, missed_deadline };

inline Timing missed_deadline_if(bool was_late) {
  return was_late ? Timing::missed_deadline : Timing::on_time;
}

/// For a test that plants a late rank at its second collective. Returns missed_deadline if the error `text`
/// shows that a deadline has expired at the first collective, or for a second rank.
inline Timing timing_of_healthy_ranks(std::string_view text) {
  const auto has = [&](std::string_view part) { return text.find(part) != std::string_view::npos; };
  return missed_deadline_if(has("(sequence 1,") || has("for ranks "));
}

/// For a test whose durations must exceed the machine's own delays. Calls `attempt` with 1 as the factor of
/// those durations. Only after a missed deadline does it print a line and repeat, with 4, 16 and 64. The
/// attempt must evaluate only the timing; the caller checks the result of the last attempt.
inline void with_growing_margin(const std::function<Timing(int factor)>& attempt) {
  constexpr int kLargestFactor = 64;
  for (int factor = 1; attempt(factor) == Timing::missed_deadline && factor < kLargestFactor; factor *= 4) {
    std::cout << "repeating with a margin of " << 4 * factor << " after a missed deadline\n";
  }
}

}  // namespace lockstep
