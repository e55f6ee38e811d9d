// A host clock on which only simulated work takes time.
#pragma once

#include <chrono>

#include "core/system/host_clock.h"

namespace lockstep {

/// Replaces the host clock while it exists. Each thread has its own time, which advances by what the thread
/// passes to spend_s(), and by a nanosecond for each reading. So the delays of the section `debug` are
/// measured exactly and cost no real time, and waiting for another thread takes no time.
class VirtualClock {
 public:
  VirtualClock() { substitute_clock = &kFunctions; }
  ~VirtualClock() { substitute_clock = nullptr; }
  VirtualClock(const VirtualClock&) = delete;
  VirtualClock& operator=(const VirtualClock&) = delete;

 private:
  static HostTime now() { return time_ += std::chrono::nanoseconds(1); }
  static void sleep(std::chrono::duration<double> duration) {
    time_ += std::chrono::round<HostTime::duration>(duration);
  }

  static constexpr HostClock kFunctions{now, sleep};
  static inline thread_local HostTime time_{};
};

}  // namespace lockstep
