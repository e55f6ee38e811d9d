// Turns gradients into the next model: the optimizer, with its state on every rank or spread over them,
// running statistics, averaged weights, and the copy in the compute dtype.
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

/// How much of the optimizer's state a rank keeps when it is sharded over `ranks`: the largest part.
[[nodiscard]] std::string sharding_text(const Optimizer& optimizer, const SlotLayout& layout, int ranks);

class ModelUpdate {
 public:
  /// All that is lent must outlive it. Enqueues nothing.
  ModelUpdate(const StepSite& site, Optimizer& optimizer, const Agreement& agreement,
              const StepOptions& options);

  /// Enqueues what the first step needs of the values as they are.
  void begin();
  /// Enqueues one update from `gradients`, unless the agreement was to skip the step. A sharded optimizer
  /// sends new values on `communication`: then it is collective.
  void run(FlatSpan gradients, Stream& communication);
  /// In place of run(): `step` has no gradient to apply. A step that is enqueued again counts once.
  void idle(std::int64_t step) noexcept;
  [[nodiscard]] std::int64_t idle_steps() const noexcept { return idle_steps_; }
  /// The same of a checkpoint.
  [[nodiscard]] static std::int64_t idle_steps(const StateReader& saved);

  /// For another thread, while steps run on the host: shows it the model between two updates, and how many
  /// were done; none happens meanwhile. False when this took longer than `patience`, or none was done.
  bool between(std::chrono::milliseconds patience, const std::function<void(std::int64_t done)>& look);
  /// On the host, while nothing is in flight: the model stays as it is until release(), which any thread may
  /// call; steps run meanwhile up to their update. False, and nothing held, on other devices.
  [[nodiscard]] bool hold();
  void release() noexcept { updating_.release(); }

  /// What updates change besides parameters and running statistics: averaged weights, and what the optimizer
  /// remembers, the first moment first.
  [[nodiscard]] const MovingAverage& ema() const noexcept { return ema_; }
  [[nodiscard]] std::vector<FlatSpan> memories() const { return optimizer_.memories(); }
  [[nodiscard]] bool sharded() const noexcept { return !parts_.empty(); }

  /// What all ranks hold alike, without frozen parameters. Blocking; nothing is enqueued, as for what
  /// follows.
  void save(StateWriter& writer) const;
  /// What this rank alone holds.
  void save_own(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  void update(FlatSpan gradients, Stream& communication);
  /// Sends every rank's part of the values to all.
  void gather_values(Stream& communication);

  const StepSite& site_;
  Optimizer& optimizer_;
  StepScalars* scalars_;
  FlatSpan statistics_;            ///< new ones of normalisation layers, summed over ranks
  std::vector<StateRange> parts_;  ///< per rank; empty: the optimizer is not sharded
  MovingAverage ema_;
  std::int64_t idle_steps_ = 0, last_idle_ = -1;
  FlatArray shares_;  ///< per element of state: share of the new statistics
  std::binary_semaphore updating_{1};
  std::int64_t updates_done_ = 0;  ///< steps of the run, guarded by `updating_`
};

}  // namespace lockstep::trainer
