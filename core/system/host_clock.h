// The host clock for measuring durations. A test can replace it, so that its result does not depend on the
// speed of the machine.
#pragma once

#include <atomic>
#include <chrono>
#include <ctime>
#include <thread>

namespace lockstep {

using HostTime = std::chrono::steady_clock::time_point;

/// A substitute for the steady clock. Any thread may call its functions.
struct HostClock {
  HostTime (*now)();
  void (*sleep)(std::chrono::duration<double>);
};

/// Null, except in tests.
inline std::atomic<const HostClock*> substitute_clock{nullptr};

[[nodiscard]] inline HostTime host_time() {
  const HostClock* const substitute = substitute_clock;
  return substitute != nullptr ? substitute->now() : std::chrono::steady_clock::now();
}

/// Monotonic seconds since an arbitrary origin, which all threads of a process share.
[[nodiscard]] inline double now_s() {
  return std::chrono::duration<double>(host_time().time_since_epoch()).count();
}

/// Returns the CPU time of the calling thread, or with CLOCK_PROCESS_CPUTIME_ID that of all threads.
[[nodiscard]] inline double cpu_time_s(clockid_t clock = CLOCK_THREAD_CPUTIME_ID) {
  timespec time{};
  ::clock_gettime(clock, &time);
  return static_cast<double>(time.tv_sec) + 1e-9 * static_cast<double>(time.tv_nsec);
}

/// Lets `seconds` pass on this clock. It simulates work, and is not for waiting for another thread.
inline void spend_s(double seconds) {
  const std::chrono::duration<double> duration(seconds);
  const HostClock* const substitute = substitute_clock;
  substitute != nullptr ? substitute->sleep(duration) : std::this_thread::sleep_for(duration);
}

}  // namespace lockstep
