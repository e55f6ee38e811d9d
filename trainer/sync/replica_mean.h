// Averages locally updated replicas. Each rank is weighted by its fraction of a step's samples, so
// averaging after one local step equals one step on the global batch.
#pragma once

#include <functional>
#include <optional>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class ReplicaMean {
 public:
  /// Everything that `site` refers to must outlive this object.
  explicit ReplicaMean(const SyncContext& site);

  /// Collective. Enqueues array = keep * array + (1 - keep) * mean over ranks, unless the step saw NaN or
  /// Inf. `array` is f32 and laid out like the parameters, or empty. Overwrites the gradients.
  void average(FlatSpan array, float keep = 0);
  /// The same for the model's values, with their working copy and the running statistics.
  void average_model(float keep = 0);
  /// The same for the running statistics alone.
  void average_state() { average_state(site_.step.replica.store().state()); }
  /// The same for an array that is laid out like them, or empty.
  void average_state(FlatSpan state, float keep = 0);
  /// The same for the optimizer's state buffers and the update counts that belong to them.
  void average_optimizer();

  /// Collective over `among`. ModelUpdate::receive() for what was enqueued on the exchange stream.
  void receive(comm::Collectives& among, const std::function<void()>& first = {});

  /// This rank's weight in the mean; by default its fraction of a step's samples.
  [[nodiscard]] float share() const noexcept;
  /// Overrides the weight. The weights of all ranks must add up to 1.
  void set_share(float share) noexcept { share_ = share; }
  /// f32 device scratch, valid between the update and the next backward pass; reuses the gradients if
  /// possible. It corresponds to elements [first, first + count) of the parameter layout. Padding between
  /// tensors must stay zero, because gradient norms include it.
  [[nodiscard]] FlatSpan work_space(std::int64_t count, std::int64_t first = 0);

 private:
  /// `place` holds this rank's contribution to the mean and is overwritten.
  void mix(FlatSpan array, FlatSpan place, float keep);
  /// place = share * array
  void weigh(FlatSpan array, FlatSpan place);
  void sum(FlatSpan array);
  /// average() for a state buffer of a sharded optimizer.
  void average_shard(FlatSpan buffer);

  SyncContext site_;
  Receipt receipt_;
  std::optional<float> share_;
  FlatArray own_;     ///< used if the gradient array cannot be reused
  FlatArray state_;   ///< for the mean of running statistics
  FlatArray counts_;  ///< for the mean of update counts
};

}  // namespace lockstep::trainer
