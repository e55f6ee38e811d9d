// Only one job may use a run directory at a time. Its rank 0 locks the file .claim, records its identity
// there, and increments a heartbeat counter every few seconds.
//
// Local locks are released when their process exits. Locks on shared file systems may outlive a dead node or
// be unsupported, so a holder on another machine counts as alive while its heartbeat advances, regardless of
// the file lock. No clocks are compared. A takeover replaces the file; a job that was only suspended detects
// this at its next heartbeat and exits.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "core/system/watchdog.h"

namespace lockstep::trainer {

/// How often the batch script has relaunched the ranks within this allocation (LOCKSTEP_RELAUNCH).
[[nodiscard]] int relaunch_count();

struct RunLockOptions {
  double beat_s = 5;
  double patience_s = 60;  ///< the lock is stale after this long without a heartbeat
  /// Called from a background thread when another job takes over the directory. All writes to it must stop.
  std::function<void()> on_loss = {};
};

/// Held until it is destroyed, or until the end of the process, however it ends.
class RunLock {
 public:
  explicit RunLock(RunLockOptions options = {});
  RunLock(const RunLock&) = delete;
  RunLock& operator=(const RunLock&) = delete;
  ~RunLock();

  /// Locks one directory; further calls do nothing. Takes over a stale lock with a warning, and blocks for up
  /// to `patience_s` to detect one. Throws Fault::busy if the job that holds `directory` is alive.
  void take(const std::string& directory);

 private:
  [[nodiscard]] bool open();
  [[nodiscard]] bool stands() const;
  void write(std::int64_t beat) const;
  void replace();
  void keep(Watchdog& self) const;

  RunLockOptions options_;
  std::string file_;
  int descriptor_ = -1;
  bool writable_ = false;              ///< false for another user's file
  std::optional<Watchdog> heartbeat_;  ///< only while this process holds the lock
};

}  // namespace lockstep::trainer
