// Applies gradients to the model: runs the optimizer (replicated or sharded) and updates the running
// statistics, the EMA weights and the copy in the compute dtype.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <semaphore>
#include <vector>

#include "trainer/optim/optimizer.h"
#include "trainer/step/moving_average.h"
#include "trainer/step/shard_plan.h"
#include "trainer/step/step_reduction.h"

namespace lockstep::trainer {

class ModelUpdate {
 public:
  /// The referenced objects must outlive this one. Enqueues nothing.
  ModelUpdate(const StepContext& site, Optimizer& optimizer, const StepReduction& agreement,
              const StepOptions& options);

  /// Enqueues the initialisation from the current parameters that the first step needs.
  void begin();
  /// Enqueues one update from `gradients`, unless the step is skipped. Collective with a sharded optimizer,
  /// which all-gathers the new parameters on `communication`. `used` has the usage flags of the microbatches
  /// that produced `gradients` (StepReduction::usage()).
  void run(FlatSpan gradients, FlatSpan used, Stream& communication);
  /// Enqueues Optimizer::preview() of `values` with this rank's own gradients.
  void preview(FlatSpan values, const StepScalars* scalars, FlatSpan used) {
    optimizer_.preview(values, site_.replica.store().gradients(), scalars, site_.compute,
                       site_.replica.working(), used);
  }
  /// Call instead of run() if `step` has no gradient to apply. A step that is enqueued again counts once.
  void idle(std::int64_t step) noexcept;
  [[nodiscard]] std::int64_t idle_steps() const noexcept { return idle_steps_; }
  /// The number of idle steps recorded in a checkpoint.
  [[nodiscard]] static std::int64_t idle_steps(const StateReader& saved);
  /// Records that a resumed run leaves out `steps` steps.
  static void add_idle_steps(StateMap& saved, std::int64_t steps);

  /// Enqueues `work`, which changes the replica or the state that Synchroniser::save_alone() saves, such that
  /// between() never sees it half done. Calls may be nested.
  void exclusively(const std::function<void()>& work);
  /// Enqueues a wait for `communication`, and skips all later changes of the replica if `receipt` shows a
  /// failure. A rule must await every exchange of parameters in this way, and the replica must be valid at
  /// that point, because a survivor or between() may save it there. `first` enqueues further waits.
  void receive(const Receipt& receipt, Stream& communication, const std::function<void()>& first = {});
  /// Blocking. On a GPU, it is counted only under a relaxed rule or with compression.
  [[nodiscard]] AppliedUpdates applied() const;

  /// Called from another thread while steps run on the CPU. Blocks updates and calls `look` with the number
  /// completed. Returns false if the timeout `patience` expires or no update has completed.
  bool between(std::chrono::milliseconds patience, const std::function<void(std::int64_t done)>& look);
  /// CPU only; no step may be in flight. Blocks updates until release(), which any thread may call; steps
  /// still run up to their update. On other devices, does nothing and returns false.
  [[nodiscard]] bool hold();
  void release() noexcept { updating_.release(); }

  /// The state that updates modify besides parameters and running statistics: the EMA weights and the
  /// optimizer's state buffers, starting with the first moment.
  [[nodiscard]] const MovingAverage& ema() const noexcept { return ema_; }
  [[nodiscard]] std::vector<FlatSpan> state_buffers() const { return optimizer_.state_buffers(); }
  [[nodiscard]] FlatSpan update_counts() const noexcept { return optimizer_.update_counts(); }
  /// Whether the optimizer has state that state_buffers() does not show.
  [[nodiscard]] bool has_opaque_state() const noexcept { return optimizer_.opaque(); }

  [[nodiscard]] bool sharded() const noexcept { return shards_.sharded(); }
  [[nodiscard]] const ShardPlan& shards() const noexcept { return shards_; }
  /// Sets the ranks of this replica, if they are not all ranks. Call before the first step.
  void set_group(comm::Collectives& group) noexcept { group_ = &group; }
  /// While false, run() does not all-gather (comm::BucketExchange::set_sending()).
  void set_sending(bool sends) noexcept { sends_ = sends; }
  /// Collective over the replica. Enqueues the reduce-scatter of the gradients that `bucket` completes.
  void reduce_scatter(const comm::Bucket& bucket, FlatSpan gradients, Stream& communication);
  /// Collective over the replica. Enqueues the all-gather of an array that is laid out like the parameters,
  /// and makes the compute stream wait for it.
  void all_gather(FlatSpan array, Stream& communication);

  /// Saves the replicated state, excluding frozen parameters. Like those below, blocks and enqueues nothing.
  void save(StateWriter& writer) const;
  /// The same as of the last applied update, for a run that resumes after `steps` steps.
  void save_alone(StateWriter& writer, std::int64_t steps) const;
  /// Saves this rank's optimizer shard, if there is one.
  void save_shard(StateWriter& writer) const;
  /// The same for a checkpoint of synchronised replicas, of which only the first saves its shards.
  void save_own(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  void save(StateWriter& writer, std::int64_t idle_count) const;
  void update(FlatSpan gradients, FlatSpan used, Stream& communication);
  /// Enqueues `work`, and counts the time that the compute stream spends in it as exposed communication.
  void count_wait(const std::function<void()>& work);

  const StepContext& site_;
  Optimizer& optimizer_;
  StepScalars* scalars_;
  FlatSpan statistics_;  ///< new batch-norm statistics, summed over ranks
  ShardPlan shards_;
  comm::Collectives* group_;
  bool sends_ = true;
  MovingAverage ema_;
  std::int64_t idle_steps_ = 0, last_idle_ = -1;
  FlatArray shares_;  ///< per state element: weight of the new statistics
  std::binary_semaphore updating_{1};
  bool exclusive_ = false;  ///< work that is enqueued now runs while the compute stream holds `updating_`
  bool counts_;             ///< whether `applied_` is kept
  FlatArray applied_;       ///< one AppliedUpdates, guarded by `updating_`
};

}  // namespace lockstep::trainer
