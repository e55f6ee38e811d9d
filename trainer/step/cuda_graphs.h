// Work that is enqueued once, recorded as a CUDA graph, and run again from there.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>

#include "core/device/recording.h"
#include "trainer/step/context.h"

namespace lockstep::trainer {

class Recordings {
 public:
  /// `site` must outlive it.
  explicit Recordings(const StepSite& site) : site_(site) {}

  /// Enqueues what `work` enqueues on the compute stream. All calls with one key share the recording that the
  /// first of them makes. True when it was there already: `work` was not called.
  bool run(std::int64_t key, const std::function<void()>& work);
  /// Bytes that recordings have sent, which no transport counts.
  [[nodiscard]] std::int64_t sent_bytes() const noexcept { return sent_bytes_; }

 private:
  struct Recorded {
    std::unique_ptr<Recording> work;
    std::int64_t bytes = 0;  ///< that a run sends
  };

  const StepSite& site_;
  std::map<std::int64_t, Recorded> recorded_;
  std::int64_t sent_bytes_ = 0;
};

}  // namespace lockstep::trainer
