// Batch-norm statistics for averaged weights, measured as torch.optim.swa_utils.update_bn does. An average of
// the statistics only comes close: the variance of a layer's output is not linear in its weights.
#pragma once

#include <cstdint>

#include "trainer/setup/batch_plan.h"
#include "trainer/step/moving_average.h"

namespace lockstep::trainer {

/// Collective, blocking, between steps. Replaces the statistics of `ema` by their mean over the last batches
/// before step `done`, under its weights. Leaves the loader at step `done`.
void refit_statistics(const MovingAverage& ema, Replica& replica, data::Loader& loader, const BatchPlan& plan,
                      std::int64_t done, comm::Control& control, Stream& compute);

}  // namespace lockstep::trainer
