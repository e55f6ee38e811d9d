// The time of a job in which only simulated computation and the simulated link take any, so that the
// machine's load cannot change it. Each thread has a Lamport clock: work that is enqueued on a CPU stream,
// the events of such a stream and the messages of the simulated link carry it to those who wait for them.
#pragma once

#include <algorithm>
#include <cstdint>

namespace lockstep {

/// Returns this thread's clock, in nanoseconds.
[[nodiscard]] inline std::int64_t& simulated_ns() noexcept {
  thread_local std::int64_t now_ns = 0;
  return now_ns;
}

/// Notes that this thread has waited for something that has happened at `time_ns`.
inline void reach_simulated(std::int64_t time_ns) noexcept {
  simulated_ns() = std::max(simulated_ns(), time_ns);
}

}  // namespace lockstep
