// Gradient accumulation: loads a step's microbatches, runs forward and backward, and accumulates their
// gradients on this rank. The last microbatch notifies the synchroniser as gradients become ready.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <span>
#include <vector>

#include "comm/tree_accumulator.h"
#include "core/device/memory.h"
#include "data/source.h"
#include "trainer/step/label_counts.h"
#include "trainer/step/local_norm.h"
#include "trainer/step/step_reduction.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class Microbatches {
 public:
  /// `own_norm` and `labels` may be null. The referenced objects must outlive this one. Enqueues nothing.
  Microbatches(const StepContext& site, StepReduction& agreement, LocalNorm* own_norm, LabelCounts* labels,
               const StepOptions& options);

  /// Enqueues feeding the loader's next microbatch. Blocks for data and for buffers in use. `ema` holds the
  /// averaged weights, or is empty.
  void feed(data::Loader& loader, std::int64_t step, FlatSpan ema);
  /// Enqueues storing that microbatch's loss weights; call before each run(). `of_labels` has one entry per
  /// head, or none if no labels are masked.
  void weigh(std::span<const LossWeight> of_labels);
  /// Enqueues forward and backward of microbatch j and, after the last one, the synchroniser's update.
  void run(std::int64_t j, const StepOpening& opening, Synchroniser& synchroniser);
  /// Microbatches with equal keys enqueue the same work.
  [[nodiscard]] std::int64_t recording_key(std::int64_t j) const;

 private:
  [[nodiscard]] bool is_last(std::int64_t j) const noexcept { return j + 1 == options_.microbatches; }
  [[nodiscard]] models::Pass pass_of(std::int64_t j, FlatSpan statistics);
  /// Called during backward when the gradients of parameter tensors [0, complete) are final.
  void gradients_ready(std::int64_t j, int complete, Synchroniser& synchroniser);
  [[nodiscard]] LossWeight* weights() const noexcept { return static_cast<LossWeight*>(weights_.data()); }
  void add_losses(float* sum);
  void weigh_after_forward(std::int64_t step, std::int64_t j);

  const StepContext& site_;
  StepReduction& agreement_;
  LocalNorm* own_norm_;
  LabelCounts* labels_;
  const StepOptions& options_;             ///< load balancing changes its microbatch counts between steps
  bool leads_replica_;                     ///< the first of the ranks that sum their statistics
  Memory weights_;                         ///< one LossWeight per head; empty if all are always 1
  std::vector<const float*> head_scales_;  ///< their gradient factors
  std::int64_t unscaled_ = 0;              ///< gradients of this step that were divided by the loss scale
  FlatSpan predicted_;                     ///< see Synchroniser::predicted_weights()
  /// In reproducible mode.
  std::unique_ptr<comm::TreeAccumulator> gradient_tree_, statistics_tree_;
  FlatArray position_;  ///< for CUDA graphs: one i64, the microbatch's first sample
  std::int64_t first_position_ = 0, rows_ = -1;
  std::deque<Event> feeds_;
};

}  // namespace lockstep::trainer
