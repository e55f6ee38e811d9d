// Looks at what kernels note: tells the job where this rank is, and when a wait has lasted too long, fails
// the stream with the report and lets the kernel go.
#pragma once

#include <atomic>
#include <memory>

#include "comm/failure/report.h"
#include "comm/peer/board.h"
#include "core/cuda/failure.h"
#include "core/device/memory.h"
#include "core/device/stream.h"
#include "core/system/watchdog.h"

namespace lockstep::comm {

class PeerWatch {
 public:
  /// `post` may be null.
  PeerWatch(std::shared_ptr<Watchpost> post, int rank);

  /// Where kernels write.
  [[nodiscard]] Notes* notes() const noexcept { return static_cast<Notes*>(memory_.data()); }
  /// `stream` fails if a wait expires or has expired.
  void guard(Stream& stream) { failure_.propagate_to(cuda::stream_failure(stream)); }
  /// Ends all waits of kernels, now and later.
  void abort() noexcept;

 private:
  void look();
  [[nodiscard]] Error report(const Notes& notes);

  Memory memory_;
  std::shared_ptr<Watchpost> post_;
  int rank_;
  cuda::Failure failure_;
  std::uint32_t told_begun_ = 0, told_done_ = 0;
  Watchdog watchdog_;  ///< last: it uses the members above
};

}  // namespace lockstep::comm
