// The mean over replicas of what each has made of the model by itself. A rank counts by its share of a step's
// microbatches, so that the mean of one local step each is the step of the whole batch.
#pragma once

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class ReplicaMean {
 public:
  /// All that is lent must outlive it.
  explicit ReplicaMean(const SyncSite& site);

  /// Collective. Enqueues array = keep * array + (1 - keep) * mean over ranks, unless a number was not
  /// finite. `array` is f32 and laid out like the parameters, or empty. Overwrites the gradients.
  void average(FlatSpan array, float keep = 0);
  /// The same for the model's values, with their working copy and the running statistics.
  void average_model(float keep = 0);
  /// The same for the running statistics alone.
  void average_state() { average_state(site_.step.replica.store().state()); }
  /// The same for an array that is laid out like them, or empty.
  void average_state(FlatSpan state, float keep = 0);

  /// What this rank counts for: its part of a step's microbatches, unless a rule says otherwise.
  [[nodiscard]] float share() const noexcept { return share_; }
  /// Another share; those of all ranks add up to 1.
  void count_for(float share) noexcept { share_ = share; }
  /// f32 elements on the device that nobody needs between the update and the next backward: the gradients,
  /// where they do. They are for elements [first, first + count) of an array that is laid out like the
  /// parameters: gaps between slots must stay zero, because norms of gradients count them.
  [[nodiscard]] FlatSpan work_space(std::int64_t count, std::int64_t first = 0);

 private:
  /// `place` has this rank's part of the mean, and is overwritten.
  void mix(FlatSpan array, FlatSpan place, float keep);
  /// place = share * array
  void weigh(FlatSpan array, FlatSpan place);
  void sum(FlatSpan array);

  SyncSite site_;
  float share_;
  FlatArray own_;    ///< where the gradient array does not do
  FlatArray state_;  ///< for the mean of running statistics
};

}  // namespace lockstep::trainer
