// Counts the bytes of steps whose exchange overlaps with later steps. At the end of such a step, the
// transport's counter holds whichever messages happen to have left. It is therefore read on the exchange
// stream, before and after the work of a step, and the difference is reported `lag` steps later.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>

#include "comm/collectives.h"
#include "core/device/stream.h"

namespace lockstep::trainer {

class OverlappedTraffic {
 public:
  /// `stream` carries all messages of `collectives` during a step. Both must outlive the enqueued work.
  OverlappedTraffic(const comm::Collectives& collectives, Stream& stream)
      : collectives_(collectives), stream_(stream) {}

  /// Call begin_step() before a step is enqueued, and end_step() after it.
  void begin_step();
  void end_step();
  /// Call once per completed step. Returns the bytes of the step `lag` steps before it, whose exchange has
  /// completed too, or nothing for the first `lag` steps.
  [[nodiscard]] std::optional<std::int64_t> collect(std::int64_t lag);
  /// Blocking. The bytes of the steps that collect() has not yet reported.
  [[nodiscard]] std::int64_t unreported() const;

 private:
  struct Count {
    std::shared_ptr<std::int64_t> bytes;
    Event counted;
  };

  const comm::Collectives& collectives_;
  Stream& stream_;
  std::deque<Count> counts_;    ///< one per unreported step, the oldest first
  std::int64_t collected_ = 0;  ///< how many of the steps in `counts_` have completed
};

}  // namespace lockstep::trainer
