// Gradient accumulation: loads a step's microbatches, runs forward and backward, and accumulates their
// gradients on this rank. The last microbatch notifies the synchroniser as gradients become ready.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>

#include "comm/tree_accumulator.h"
#include "core/device/memory.h"
#include "data/loader/loader.h"
#include "trainer/step/local_norm.h"
#include "trainer/step/step_reduction.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class Microbatches {
 public:
  /// `own_norm` may be null. The referenced objects must outlive this one. Enqueues nothing.
  Microbatches(const StepContext& site, StepReduction& agreement, LocalNorm* own_norm,
               const StepOptions& options);

  /// Enqueues feeding the loader's next microbatch. Blocks for data and for buffers in use.
  void feed(data::Loader& loader);
  /// Enqueues storing that microbatch's loss weight. Call before each run() if labels are masked.
  void weigh(const LossWeight& weight);
  /// Enqueues forward and backward of microbatch j and, after the last one, the synchroniser's update.
  void run(std::int64_t j, const StepOpening& opening, Synchroniser& synchroniser);
  /// Microbatches with equal keys enqueue the same work.
  [[nodiscard]] std::int64_t recording_key(std::int64_t j) const;

 private:
  [[nodiscard]] bool is_last(std::int64_t j) const noexcept { return j + 1 == options_.microbatches; }
  [[nodiscard]] models::Pass pass_of(std::int64_t j, FlatSpan statistics);
  /// Called during backward when the gradients of parameter tensors [0, complete) are final.
  void gradients_ready(std::int64_t j, int complete, Synchroniser& synchroniser);
  [[nodiscard]] LossWeight* weight() const noexcept { return static_cast<LossWeight*>(weight_.data()); }

  const StepContext& site_;
  StepReduction& agreement_;
  LocalNorm* own_norm_;
  StepOptions options_;
  Memory weight_;              ///< one LossWeight, if labels are masked
  std::int64_t unscaled_ = 0;  ///< gradients of this step that were divided by the loss scale
  /// In reproducible mode.
  std::unique_ptr<comm::TreeAccumulator> gradient_tree_, statistics_tree_;
  FlatArray position_;  ///< for CUDA graphs: one i64, the microbatch's first sample
  std::int64_t first_position_ = 0;
  std::deque<Event> feeds_;
};

}  // namespace lockstep::trainer
