// The steps between two barriers of an asynchronous rule. Each group of ranks runs local steps at its own
// pace, and rank 0 logs a step whenever the servers have applied a global batch's worth of updates.
#pragma once

#include <cstdint>
#include <vector>

#include "trainer/run/observers/step_observers.h"
#include "trainer/run/stop_request.h"
#include "trainer/sync/async/asynchronous_rule.h"
#include "trainer/sync/async/protocol.h"

namespace lockstep::trainer {

class AsyncSteps {
 public:
  AsyncSteps(RunContext& run, const StepObservers& observers, Checkpointer& checkpointer, StopRequest& stop)
      : run_(run), observers_(observers), checkpointer_(checkpointer), stop_(stop) {}

  /// Collective; call once. Advances the run's progress to `boundary` or to an earlier barrier.
  [[nodiscard]] AsyncBarrier run_until(std::int64_t boundary);
  /// Collective, after a barrier with kSawNonfinite. See count_skipped_steps().
  void report_skipped_steps();

 private:
  [[nodiscard]] StepResult local_step(std::int64_t step, std::int64_t first_microbatch);
  void log_steps(const std::vector<AsyncStep>& steps, double waited_s);

  RunContext& run_;
  const StepObservers& observers_;
  Checkpointer& checkpointer_;
  StopRequest& stop_;
  float last_rate_ = 0;  ///< of this group: the rates of an opaque optimizer are not known for other steps
  std::int64_t wire_bytes_ = 0;        ///< of this rank, since the last logged step
  double exposed_comm_s_ = 0;          ///< likewise
  std::vector<std::int64_t> skipped_;  ///< this rank's first microbatch of each skipped step
};

}  // namespace lockstep::trainer
