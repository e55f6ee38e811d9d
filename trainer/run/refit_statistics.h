// Batch-norm statistics for the EMA weights, measured as torch.optim.swa_utils.update_bn does. An average of
// the statistics only comes close: the variance of a layer's output is not linear in its weights.
#pragma once

#include <cstdint>

#include "trainer/run/run_context.h"

namespace lockstep::trainer {

class EmaRefit {
 public:
  /// A rescue checkpoint was written without a refit, so its step still needs one.
  explicit EmaRefit(RunContext& run)
      : run_(run), refitted_(run.progress.done - (run.progress.rescued ? 1 : 0)) {}

  /// True for every step that is evaluated, so that its checkpoint holds what was evaluated. True for other
  /// checkpoints if that costs little, unless the run is `stopping`.
  [[nodiscard]] bool due(bool stopping) const;
  /// Collective, blocking, between steps. Replaces the EMA's statistics by their mean over the latest
  /// batches, and leaves the loader at the next step. Returns false, without replacing them, if the module
  /// failed on some rank.
  [[nodiscard]] bool run();

 private:
  RunContext& run_;
  std::int64_t refitted_;  ///< the step of the last refit
};

}  // namespace lockstep::trainer
