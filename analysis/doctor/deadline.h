// Timeouts for local work: calls into file systems and drivers may never return.
#pragma once

#include <atomic>
#include <chrono>
#include <future>
#include <string>
#include <thread>
#include <utility>

#include "core/error.h"

namespace lockstep::doctor {

/// Number of calls that timed out. If it is not zero, the process must exit with std::_Exit().
inline std::atomic<int> timed_out_calls{0};

/// Thrown on a timeout.
class TimeoutError : public Error {
 public:
  explicit TimeoutError(double seconds)
      : Error(Fault::device, "timed out after " + std::to_string(static_cast<int>(seconds)) + " s") {}
};

/// Runs `work` on its own thread and forwards its result or exception. Throws the error above after
/// `seconds`; `work` then keeps running, so it must own its data.
template <class Work>
auto run_with_timeout(double seconds, Work work) {
  std::packaged_task<decltype(work())()> task(std::move(work));
  auto result = task.get_future();
  std::thread(std::move(task)).detach();
  if (result.wait_for(std::chrono::duration<double>(seconds)) != std::future_status::ready) {
    ++timed_out_calls;
    throw TimeoutError(seconds);
  }
  return result.get();
}

}  // namespace lockstep::doctor
