// A launcher that ends a job kills its ranks a second after it asked them to stop, and a step may take
// longer. So a thread of rank 0 looks out for the request: when the loop has not come to it soon, it saves
// the model as the last finished step left it, while the step at work goes on.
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

class UrgentSaver {
 public:
  /// `reason`: why the run shall stop, or empty; called by the thread.
  UrgentSaver(Saver& saver, std::function<std::string()> reason);
  ~UrgentSaver() { call_off(); }
  UrgentSaver(const UrgentSaver&) = delete;
  UrgentSaver& operator=(const UrgentSaver&) = delete;

  /// Steps run from here on.
  void begin(const Progress& at);
  /// One more is finished.
  void finished(const Progress& at) noexcept {
    done_ = at.done;
    wire_bytes_ = at.wire_bytes;
  }
  /// Steps have ended, or were given up. Waits for a save that has begun.
  void end();

 private:
  void watch();
  void call_off();

  Saver& saver_;
  std::function<std::string()> reason_;
  std::mutex lock_;  ///< held while saving
  std::condition_variable wake_;
  Progress at_;
  std::atomic<std::int64_t> done_{0}, wire_bytes_{0};
  bool running_ = false, over_ = false;
  std::thread thread_;
};

}  // namespace lockstep::trainer
