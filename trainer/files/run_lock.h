// A run directory belongs to one job at a time. The job's rank 0 locks the file .claim in it, writes there
// who it is, and beats: it counts up a number every few seconds.
//
// Locks of one machine end with their process. Those of shared file systems may outlive a node that died, and
// some file systems have none: so a claim of another machine stands while it beats, whatever its lock says.
// No clocks are compared. Whoever takes a claim over puts a new file in its place; a job that was only
// suspended finds that at its next beat, and ends.
#pragma once

#include <condition_variable>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <thread>

namespace lockstep::trainer {

struct ClaimOptions {
  double beat_s = 5;
  double patience_s = 60;  ///< without a beat a claim is dead
  /// Called by a thread when another job has taken the directory: nothing may be written there any more.
  std::function<void()> on_loss = {};
};

/// Held until it is destroyed, or until the end of the process, however it ends.
class RunClaim {
 public:
  explicit RunClaim(ClaimOptions options = {});
  RunClaim(const RunClaim&) = delete;
  RunClaim& operator=(const RunClaim&) = delete;
  ~RunClaim();

  /// For one directory; again does nothing. Takes the place of a claim whose job is gone, and says so; to
  /// find that out it blocks for `patience_s` at most. Throws Fault::busy when the job that holds `directory`
  /// is alive.
  void take(const std::string& directory);

 private:
  [[nodiscard]] bool open();
  [[nodiscard]] bool stands() const;
  void write(std::int64_t beat) const;
  void replace();
  void keep();

  ClaimOptions options_;
  std::string file_;
  int descriptor_ = -1;
  bool writable_ = false;  ///< false for another user's file
  std::mutex lock_;
  std::condition_variable wake_;
  bool over_ = false;
  std::thread heart_;
};

}  // namespace lockstep::trainer
