// A launcher may kill ranks one second after signalling them, and a step can take longer than that. A thread
// on rank 0 therefore watches for stop requests. If the training loop does not respond promptly, the thread
// saves the model as of the last completed step while the current step continues.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <functional>
#include <mutex>
#include <string>
#include <thread>

#include "trainer/report/progress.h"
#include "trainer/run/checkpointer.h"

namespace lockstep::trainer {

class EmergencyCheckpointer {
 public:
  /// `reason` is polled by the thread and returns the reason to stop, or an empty string.
  EmergencyCheckpointer(Checkpointer& saver, std::function<std::string()> reason);
  ~EmergencyCheckpointer() { call_off(); }
  EmergencyCheckpointer(const EmergencyCheckpointer&) = delete;
  EmergencyCheckpointer& operator=(const EmergencyCheckpointer&) = delete;

  /// Call before a sequence of steps starts.
  void begin(const Progress& at);
  /// Call after each completed step.
  void finished(const Progress& at) noexcept {
    done_ = at.done;
    wire_bytes_ = at.wire_bytes;
  }
  /// Call when the steps have completed or were aborted. Waits for a save in progress.
  void end();

 private:
  void watch();
  void call_off();

  Checkpointer& saver_;
  std::function<std::string()> reason_;
  std::mutex lock_;  ///< held while saving
  std::condition_variable wake_;
  Progress at_;
  std::atomic<std::int64_t> done_{0}, wire_bytes_{0};
  bool running_ = false, over_ = false;
  std::thread thread_;
};

}  // namespace lockstep::trainer
