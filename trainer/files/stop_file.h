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
#include "trainer/run/signals.h"

namespace lockstep::trainer {

inline constexpr const char* kStopFileVariable = "LOCKSTEP_STOP_FILE";

class StopFile {
 public:
  /// Polls on its own thread, so that a slow file system delays no step.
  explicit StopFile(int rank);
  /// "SIGUSR1": the first signal of `signals`, or else the one that was requested here. Empty if there is
  /// neither. Thread-safe.
  [[nodiscard]] std::string or_signal(const SignalWatch& signals) const;

 private:
  std::atomic<const char*> requested_{""};
  std::optional<Watchdog> poller_;
};

}  // namespace lockstep::trainer
