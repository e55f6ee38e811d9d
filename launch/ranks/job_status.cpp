#include "launch/ranks/job_status.h"

#include <spdlog/fmt/fmt.h>

#include <csignal>
#include <cstring>

#include "core/system/exit_codes.h"
#include "core/system/signals.h"

namespace lockstep::launch {

std::string JobStatus::add(const RankReport& report) {
  using Kind = RankReport::Kind;
  if (report.kind == Kind::started) {
    ++started_;
    return "";
  }
  ++ended_;
  if (all_ended() && (patience_s_ || report.kind == Kind::killed)) patience_s_ = 0;  // no survivor is left
  const bool killed = report.kind == Kind::killed;
  const int code = killed ? 128 + report.value : report.value;
  const bool is_first = exit_code_ == 0 || exit_code_ == kStoppedExitCode;
  if (code == 0) return "";
  if (is_first) {
    exit_code_ = code;
    fatal_signal_ = killed ? report.value : 0;
  }
  if (report.kind == Kind::exited && code == kStoppedExitCode) return "";
  if (!killed || expected_.contains(report.value) || report.value == SIGPIPE) {
    patience_s_ = 0;
    return "";
  }
  if (!is_first) return "";
  if (!patience_s_) patience_s_ = kSurvivors_s;
  return fmt::format("rank {} on {} was killed by signal {} ({})", report.rank, report.host, report.value,
                     ::strsignal(report.value));
}

}  // namespace lockstep::launch
