// Enforces the overall time limit: a thread that hangs in MPI, a driver or a file system cannot stop itself.
#pragma once

#include <chrono>
#include <condition_variable>
#include <functional>
#include <mutex>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

class Watchdog {
 public:
  /// `end` is called from another thread after `limit_s`, with the running check and the finding to report.
  /// It should not return.
  using End = std::function<void(const std::string& check, const Finding& finding)>;
  Watchdog(double limit_s, End end)
      : at_(Clock::now() +
            std::chrono::duration_cast<Clock::duration>(std::chrono::duration<double>(limit_s))),
        end_(std::move(end)),
        thread_([this] { watch(); }) {}
  Watchdog(const Watchdog&) = delete;
  Watchdog& operator=(const Watchdog&) = delete;
  ~Watchdog() {
    {
      const std::lock_guard lock(mutex_);
      done_ = true;
    }
    changed_.notify_one();
    thread_.join();
  }
  /// Marks `check` as running and sets the message and hint to report if it hangs.
  void expect(std::string_view check, std::string hang = "did not finish", std::string cure = {}) {
    const std::lock_guard lock(mutex_);
    check_ = check;
    finding_ = {.state = State::bad,
                .value = std::move(hang) + " in time",
                .limit = "completion within --time-limit",
                .cure = std::move(cure)};
  }

 private:
  using Clock = std::chrono::steady_clock;
  void watch() {
    std::unique_lock lock(mutex_);
    if (!changed_.wait_until(lock, at_, [this] { return done_; })) end_(check_, finding_);
  }

  Clock::time_point at_;
  End end_;
  std::mutex mutex_;
  std::condition_variable changed_;
  bool done_ = false;
  std::string check_;
  Finding finding_;
  std::thread thread_;  ///< last, so that it starts after all other members are initialised
};

}  // namespace lockstep::doctor
