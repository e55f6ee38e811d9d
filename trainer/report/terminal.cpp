#include "trainer/report/terminal.h"

#include <spdlog/fmt/fmt.h>

#include <cstdio>

#include "job/report/run_status.h"

namespace lockstep::trainer {

void Terminal::print(const std::string& line) {
  const std::scoped_lock lock(mutex_);
  write(line, /*replaceable=*/false);
}

void Terminal::overwrite(const std::string& line) {
  const std::scoped_lock lock(mutex_);
  write(line, /*replaceable=*/true);
}

void Terminal::set_progress(std::int64_t done, std::int64_t steps) {
  const std::scoped_lock lock(mutex_);
  done_ = done;
  steps_ = steps;
  progressed_ = Clock::now();
}

void Terminal::write(const std::string& line, bool replaceable) {
  std::printf("%s%s%s", replaceable || replaceable_ ? "\r\033[K" : "", line.c_str(), replaceable ? "" : "\n");
  std::fflush(stdout);
  replaceable_ = replaceable;
  written_ = Clock::now();
}

void Terminal::report_silence(Watchdog& self) {
  // One second less than 30 s, to allow for the thread's wake-up.
  constexpr std::chrono::seconds kLongestSilence(29);
  for (Clock::duration left = kLongestSilence; self.sleep(left);) {
    const std::scoped_lock lock(mutex_);
    const Clock::time_point now = Clock::now();
    left = written_ + kLongestSilence - now;
    if (left > Clock::duration::zero()) continue;
    left = kLongestSilence;
    if (done_ < 0) continue;
    const std::chrono::duration<double> waited = now - progressed_;
    write(fmt::format("waiting  {} of {} steps are done, and none in the last {}", done_, steps_,
                      duration_text(waited.count())),
          /*replaceable=*/false);
  }
}

}  // namespace lockstep::trainer
