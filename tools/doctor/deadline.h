// Deadlines for what a process does by itself: calls into file systems and drivers may never return.
#pragma once

#include <atomic>
#include <chrono>
#include <future>
#include <string>
#include <thread>
#include <utility>

#include "core/error.h"

namespace lockstep::doctor {

/// How many calls of within() were given up. While there are any the process must end by std::_Exit().
inline std::atomic<int> given_up{0};

/// What took too long.
class Late : public Error {
 public:
  explicit Late(double seconds)
      : Error(Fault::device, "no answer within " + std::to_string(static_cast<int>(seconds)) + " s") {}
};

/// Does `work` on a thread of its own, and returns or throws what it does. Throws Late when it takes longer;
/// then it goes on, so it must own what it uses.
template <class Work>
auto within(double seconds, Work work) {
  std::packaged_task<decltype(work())()> task(std::move(work));
  auto result = task.get_future();
  std::thread(std::move(task)).detach();
  if (result.wait_for(std::chrono::duration<double>(seconds)) != std::future_status::ready) {
    ++given_up;
    throw Late(seconds);
  }
  return result.get();
}

}  // namespace lockstep::doctor
