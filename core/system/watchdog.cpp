#include "core/system/watchdog.h"

#include <algorithm>
#include <utility>

#include "core/system/threads.h"

namespace lockstep {

Watchdog::Watchdog(std::string name, std::function<void(Watchdog&)> body)
    : thread_([this, name = std::move(name), body = std::move(body)] {
        name_this_thread(name);
        body(*this);
      }) {}

bool Watchdog::sleep(std::chrono::duration<double> time) {
  constexpr std::chrono::duration<double> kLongest(1e9);  // more would overflow the clock's nanoseconds
  std::unique_lock lock(mutex_);
  return !wake_.wait_for(lock, std::min(time, kLongest), [this] { return stopped_; });
}

void Watchdog::stop() {
  {
    const std::lock_guard lock(mutex_);
    stopped_ = true;
  }
  wake_.notify_all();
  if (thread_.joinable()) thread_.join();
}

}  // namespace lockstep
