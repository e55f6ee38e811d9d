// Side concerns of the training loop: tracing, energy, the diagnosis and other per-step statistics.
// They observe steps and never change the weights. step_observers.cpp has the list.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "trainer/run/checkpointer.h"
#include "trainer/run/run_context.h"

namespace lockstep::trainer {

/// Called on the training thread. Under a synchronous rule, all ranks make the same calls in the same order,
/// so an observer may use RunContext::control. Under an asynchronous rule, before_step() and after_step() see
/// this rank's own steps, whose numbers may repeat or skip, and must not communicate.
class StepObserver {
 public:
  virtual ~StepObserver() = default;
  /// Before `step` is enqueued; the previous step may still run. `load` is this rank's number of microbatches
  /// relative to an even split.
  virtual void before_step(std::int64_t /*step*/, double /*load*/) {}
  /// After a step has completed. A step that all ranks skip together for NaN or Inf is left out.
  virtual void after_step(const StepResult& /*result*/, double /*seconds*/) {}
  /// Once, on all ranks, before `end` is written to summary.json.
  virtual void finish(RunEnd& /*end*/) {}
};

using StepObservers = std::vector<std::unique_ptr<StepObserver>>;

/// Collective. `run` must have been started, and both arguments must outlive the observers.
[[nodiscard]] StepObservers make_step_observers(RunContext& run, const Checkpointer& checkpointer);

}  // namespace lockstep::trainer
