// The standard output of a run. During a slow step, evaluation or checkpoint, a thread reports how far the
// run is, so that the output is never silent for longer than 30 s.
#pragma once

#include <chrono>
#include <cstdint>
#include <mutex>
#include <string>

#include "core/system/watchdog.h"

namespace lockstep::trainer {

class Terminal {
 public:
  void print(const std::string& line);
  /// Prints a line that the next one replaces.
  void overwrite(const std::string& line);
  /// Sets the progress that the thread reports. Call it before the first step and after each step. The
  /// reports begin with the first call.
  void set_progress(std::int64_t done, std::int64_t steps);

 private:
  using Clock = std::chrono::steady_clock;

  /// Prints a line. The caller must hold `mutex_`.
  void write(const std::string& line, bool replaceable);
  void report_silence(Watchdog& self);

  std::mutex mutex_;
  bool replaceable_ = false;
  std::int64_t done_ = -1, steps_ = 0;
  Clock::time_point written_ = Clock::now(), progressed_ = written_;
  Watchdog watchdog_{"terminal", [this](Watchdog& self) { report_silence(self); }};
};

}  // namespace lockstep::trainer
