// The loss of a step is the mean over all unmasked labels, however the batch is split. Loss kernels compute
// the mean of one microbatch, and the optimizer takes the mean over G microbatches. A microbatch with c of
// the step's C labels therefore gets the weight c * G / C, which is exactly 1 if no label is masked. Each
// head has its own counts. With class weights, a label counts with its weight.
//
// The host counts labels in the prefetched microbatches and all-reduces one number per head before the step
// is enqueued. Gradients therefore have their final scale from the start: compression, delayed updates and
// CUDA graphs need not know of masks.
//
// A module may know its count only after forward. The counts are then all-reduced between the last forward
// and backward pass, and what was accumulated so far is rescaled. That would change the rounding in
// reproducible mode, and stop ranks from running ahead, so there an additional forward pass counts in
// advance.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <vector>

#include "data/source.h"
#include "trainer/step/context.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class LabelCounts {
 public:
  /// Collective. The arguments must outlive it.
  LabelCounts(const StepContext& site, const StepOptions& options, const Synchroniser& rule);

  /// How many microbatches the loader must prefetch for a rank that runs `microbatches` per step.
  [[nodiscard]] static std::int64_t lookahead(std::int64_t microbatches, const SyncTraits& traits) {
    return microbatches * (1 + traits.lead);
  }

  /// With load balancing, before each weights(): this rank's microbatches in that step and in the
  /// SyncTraits::lead steps after it.
  void expect(const std::vector<std::int64_t>& microbatches) { expected_ = microbatches; }
  /// Collective; blocks for data and for the other ranks' counts. The weights of this rank's microbatches in
  /// `step`, whose first microbatch is the loader's next, as [microbatch, head]. The step must be open in
  /// `reduction`, which reports the wait for other ranks as communication.
  [[nodiscard]] std::vector<LossWeight> weights(std::int64_t step, data::Loader& loader,
                                                StepReduction& reduction);

  /// Whether after_forward() replaces weights().
  [[nodiscard]] bool late() const noexcept;
  struct LateWeight {
    LossWeight own;
    LossWeight earlier = {};  ///< factors for the gradients and losses of the step's earlier microbatches
  };
  /// Collective and blocking for the last microbatch `j` of a step.
  [[nodiscard]] LateWeight after_forward(std::int64_t step, std::int64_t j);

 private:
  struct Count {
    std::int64_t step = 0;
    std::int64_t microbatches = 0;
    std::vector<double> own;      ///< [microbatch, head]
    std::vector<double> replica;  ///< over the ranks that compute one gradient together
    std::vector<double> global;   ///< over all ranks, where replicas report their losses together
    Event reduced;
  };

  /// Counts the step after the pending ones and starts its all-reduce.
  void start(std::int64_t step, data::Loader& loader);
  [[nodiscard]] double labels_of(std::size_t head, const Microbatch& batch) const;
  void all_reduce(Count& count);
  [[nodiscard]] LossWeight weight_of(double own, const Count& count, std::size_t head) const;
  [[nodiscard]] bool reports_globally(std::int64_t step) const;

  const StepContext& site_;
  const StepOptions& options_;
  const Synchroniser& rule_;
  std::unique_ptr<comm::Collectives> group_;  ///< of a replica with several ranks, under a local rule
  std::vector<std::int64_t> expected_;        ///< empty: every step has StepOptions::microbatches
  double unit_ = 0, total_ = 0;     ///< late counts: the first nonzero one of this step, and their sum
  std::deque<Count> pending_;       ///< consecutive steps; a rank that may run ahead counts ahead
  std::unique_ptr<Stream> stream_;  ///< destroyed first: its tasks use the members above
};

}  // namespace lockstep::trainer
