// A stop request that needs no signal, for launchers and container runtimes that do not pass signals on.
//
// The request is a change of the file $LOCKSTEP_STOP_FILE, so a file that an earlier start has left stops
// nothing. It stands for the signal on the first line, TERM or USR2, or else for SIGUSR1. Only rank 0 reads
// the file, twice per second. python/lockstep/_base/stop.py does the same for scripts.
#pragma once

#include <atomic>
#include <optional>
#include <string>

#include "core/system/watchdog.h"

namespace lockstep::trainer {

inline constexpr const char* kStopFileVariable = "LOCKSTEP_STOP_FILE";

class StopFile {
 public:
  /// Polls on its own thread, so that a slow file system delays no step.
  explicit StopFile(int rank);
  /// `received`, the name of a signal such as "SIGUSR1". If that is empty, the signal that was requested
  /// here, if any. Thread-safe.
  [[nodiscard]] std::string or_signal(const std::string& received) const;

 private:
  std::atomic<const char*> requested_{""};
  std::optional<Watchdog> poller_;
};

}  // namespace lockstep::trainer
