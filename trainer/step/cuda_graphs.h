// Captures enqueued work once as a CUDA graph and replays it.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>

#include "comm/compress/options.h"
#include "core/device/recording.h"
#include "trainer/step/context.h"

namespace lockstep::trainer {

class CudaGraphs {
 public:
  /// `site` must outlive it. Replays add to `tally`, unless it is null, what their capture has added.
  CudaGraphs(const StepContext& site, std::shared_ptr<comm::CompressionTally> tally)
      : site_(site), tally_(tally ? std::move(tally) : std::make_shared<comm::CompressionTally>()) {}

  /// Runs the operations that `work` enqueues on the compute stream. The first call with a given key captures
  /// the graph. Returns true if an existing graph was replayed, in which case `work` was not called.
  bool run(std::int64_t key, const std::function<void()>& work);
  /// Discards all graphs, after waiting for the compute stream if there are any.
  void clear();
  /// Bytes sent by graph replays, which transports do not count.
  [[nodiscard]] std::int64_t sent_bytes() const noexcept { return sent_bytes_; }

 private:
  struct Recorded {
    std::unique_ptr<Recording> work;
    std::int64_t bytes = 0;  ///< sent per replay
    std::int64_t tallied_sent = 0, tallied_exact = 0;
  };

  const StepContext& site_;
  std::shared_ptr<comm::CompressionTally> tally_;
  std::map<std::int64_t, Recorded> recorded_;
  std::int64_t sent_bytes_ = 0;
};

}  // namespace lockstep::trainer
