// A thread that wakes up at intervals to check on something, and stops promptly when its owner is destroyed.
#pragma once

#include <chrono>
#include <condition_variable>
#include <functional>
#include <mutex>
#include <string>
#include <thread>

namespace lockstep {

/// Declare it after the members that its body uses, so that it starts last and stops first:
///
///   Watchdog watchdog_{"lease", [this](Watchdog& self) { while (self.sleep(1s)) renew(); }};
class Watchdog {
 public:
  /// Runs `body`, which must not throw, on a new thread. `name` is for debuggers.
  Watchdog(std::string name, std::function<void(Watchdog&)> body);
  Watchdog(const Watchdog&) = delete;
  Watchdog& operator=(const Watchdog&) = delete;
  ~Watchdog() { stop(); }

  /// For the body. Returns true after `time`, or false as soon as stop() is called.
  [[nodiscard]] bool sleep(std::chrono::duration<double> time);
  /// For the owner. Blocks until the body has returned. May be called again.
  void stop();

 private:
  std::mutex mutex_;
  std::condition_variable wake_;
  bool stopped_ = false;
  std::thread thread_;
};

}  // namespace lockstep
