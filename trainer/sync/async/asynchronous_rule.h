// The interface of a rule whose replicas do not step in lockstep. Such a rule decides which step runs next,
// so it calls the training loop rather than being called by it.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "data/source.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// A global batch's worth of completed updates.
struct AsyncStep {
  std::int64_t step = 0;
  std::int64_t staleness = 0;  ///< the largest
  float loss = 0, gradient_norm = 0;
  double seconds = 0;
  double ticket_s = 0;  ///< what the slowest group needs for an update
};

/// How the groups arrived at a barrier. Identical on all ranks.
struct AsyncBarrier {
  std::int64_t step = 0;
  std::int64_t cursor = 0;  ///< the first unused microbatch; the last ticket may extend beyond `step`
  std::int64_t flags = 0;   ///< see protocol.h
  float loss = 0;
};

struct AsyncLoop {
  const std::string& run_directory;
  data::Loader& loader;
  std::int64_t from = 0, to = 0;
  std::string choices;  ///< a JSON object for the arrival log: what Lockstep chose by itself
  /// Runs one local step on the loader's next microbatches, whose indices start at `first`.
  std::function<StepResult(std::int64_t step, std::int64_t first)> local_step;
  /// On rank 0. `waited_s`: its wait for the servers since the previous call.
  std::function<void(const std::vector<AsyncStep>& steps, double waited_s)> log_steps;
  std::function<void(const std::string&)> note;
  std::function<bool()> wants_stop;  ///< called from any thread
};

class AsynchronousRule {
 public:
  /// Collective, blocking. Trains up to step `loop.to`, or to an earlier barrier if a rank wants to stop or
  /// save or has skipped a step. Afterwards all ranks have the same parameters.
  [[nodiscard]] virtual AsyncBarrier run(const AsyncLoop& loop) = 0;
  /// Steps that this rank's optimizer has taken, for its bias correction.
  [[nodiscard]] virtual std::int64_t local_steps() const noexcept = 0;
  /// On rank 0: the number of updates with staleness 0, 1, and so on, up to the last barrier.
  [[nodiscard]] virtual const std::vector<std::int64_t>& staleness_histogram() const noexcept = 0;

 protected:
  ~AsynchronousRule() = default;
};

}  // namespace lockstep::trainer
