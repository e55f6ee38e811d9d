// Enforces the overall time limit: a thread that hangs in MPI, a driver or a file system cannot stop itself.
#pragma once

#include <chrono>
#include <functional>
#include <mutex>
#include <string>
#include <string_view>
#include <utility>

#include "analysis/doctor/check.h"
#include "core/system/watchdog.h"

namespace lockstep::doctor {

class TimeLimit {
 public:
  /// `end` is called from another thread after `limit_s`, with the running check and the finding to report.
  /// It should not return.
  using End = std::function<void(const std::string& check, const Finding& finding)>;
  TimeLimit(double limit_s, End end)
      : watchdog_("time-limit", [this, limit_s, end = std::move(end)](Watchdog& self) {
          if (!self.sleep(std::chrono::duration<double>(limit_s))) return;
          const std::lock_guard lock(mutex_);
          end(check_, finding_);
        }) {}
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
  std::mutex mutex_;
  std::string check_;
  Finding finding_;
  Watchdog watchdog_;
};

}  // namespace lockstep::doctor
