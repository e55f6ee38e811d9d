// The replica mean of a synchronisation, with or without compression. Lossy parameters would corrupt the
// model, so ranks send their deltas through the compressed all-reduce, whose error feedback treats them as
// gradients at learning rate 1 (Basu et al., "Qsparse-local-SGD", NeurIPS 2019).
//
// Optimizer state is never compressed, because an error could make a second moment negative. It is averaged
// less often instead.
#pragma once

#include <string>

#include "comm/message/message_codec.h"
#include "trainer/sync/replica_mean.h"

namespace lockstep::trainer {

/// Synchronisations between two averages of `buffers` arrays of optimizer state, such that they cost at most
/// half as many bytes as the deltas. 1 if `step` compresses nothing.
[[nodiscard]] std::int64_t optimizer_interval(const comm::MessagePlan& deltas, std::int64_t buffers,
                                              std::int64_t step);

/// All functions that enqueue are collective, overwrite the gradients, and change neither their arrays nor
/// the residuals if the step saw NaN or Inf.
class DeltaMean {
 public:
  DeltaMean(const SyncContext& site, ReplicaMean& mean);

  [[nodiscard]] bool compressed() const noexcept { return site_.options.exchange.compression.any(); }
  /// Enqueues to = base + compressed mean over ranks of (parameters - start). The arrays may alias.
  void advance(FlatSpan start, FlatSpan base, FlatSpan to, std::int64_t step);
  /// As ReplicaMean::average_model(). With compression, `start` must be identical on all ranks.
  void average_model(FlatSpan start, std::int64_t step);
  /// As ReplicaMean::average_optimizer() if that is due. Returns whether it was.
  [[nodiscard]] bool average_optimizer(std::int64_t step);
  /// A log note on how often it is due; empty if always.
  [[nodiscard]] std::string optimizer_text() const;

 private:
  [[nodiscard]] std::int64_t optimizer_steps(std::int64_t step) const;

  SyncContext site_;
  ReplicaMean& mean_;
  comm::MessagePlan plan_;
  FlatArray rejected_, zero_;  ///< one f32 each; 0 has the bits of the integer
};

}  // namespace lockstep::trainer
