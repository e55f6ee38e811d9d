// Applies gradients to the model: runs the optimizer (replicated or sharded) and updates the running
// statistics, the EMA weights and the copy in the compute dtype.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <semaphore>
#include <string>
#include <vector>

#include "trainer/optim/optimizer.h"
#include "trainer/step/moving_average.h"
#include "trainer/step/step_reduction.h"

namespace lockstep::trainer {

/// A log note with the size of the largest optimizer state shard on `ranks` ranks.
[[nodiscard]] std::string sharding_text(const Optimizer& optimizer, const SlotLayout& layout, int ranks);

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
  /// Call instead of run() if `step` has no gradient to apply. A step that is enqueued again counts once.
  void idle(std::int64_t step) noexcept;
  [[nodiscard]] std::int64_t idle_steps() const noexcept { return idle_steps_; }
  /// The number of idle steps recorded in a checkpoint.
  [[nodiscard]] static std::int64_t idle_steps(const StateReader& saved);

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
  [[nodiscard]] bool sharded() const noexcept { return !parts_.empty(); }

  /// Saves the replicated state, excluding frozen parameters. Like the next two, blocks and enqueues nothing.
  void save(StateWriter& writer) const;
  /// Saves per-rank state.
  void save_own(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  void update(FlatSpan gradients, FlatSpan used, Stream& communication);
  /// All-gathers the parameter shards.
  void gather_values(Stream& communication);

  const StepContext& site_;
  Optimizer& optimizer_;
  StepScalars* scalars_;
  FlatSpan statistics_;            ///< new batch-norm statistics, summed over ranks
  std::vector<StateRange> parts_;  ///< per rank; empty: the optimizer is not sharded
  MovingAverage ema_;
  std::int64_t idle_steps_ = 0, last_idle_ = -1;
  FlatArray shares_;  ///< per state element: weight of the new statistics
  std::binary_semaphore updating_{1};
  std::int64_t updates_done_ = 0;  ///< steps of the run, guarded by `updating_`
};

}  // namespace lockstep::trainer
