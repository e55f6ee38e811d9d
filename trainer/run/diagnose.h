// Finds the cause of a non-finite step, and checks that the ranks agree on settings, layout and parameters.
#pragma once

#include <cstdint>

#include "trainer/run/run_context.h"

namespace lockstep::trainer {

struct SkippedSteps {
  std::int64_t count = 0;         ///< over all ranks
  std::int64_t first_step = 0;    ///< that this rank skipped
  std::int64_t microbatches = 0;  ///< the suspects are this many of the loader's next microbatches
};

/// Collective. Recomputes the suspects one by one, without all-reduce, to name the rank, parameter and
/// samples that gave NaN or Inf. Logs them if train.on_nonfinite and train.max_skips allow the skips, and
/// otherwise throws Fault::diverged. Leaves the loader's position and the gradients undefined.
void count_skipped_steps(RunContext& run, const SkippedSteps& skipped);

/// Collective; call first, because ranks with different settings would deadlock. Throws Fault::config, with a
/// key and both values, on a rank whose settings differ from rank 0's. Paths, devices and output may differ.
void require_same_settings(const Config& config, comm::Control& control);

/// Collective; call before the first all-reduce, which would otherwise add unrelated elements. Throws
/// Fault::device for the first rank that stores a parameter in a different memory layout than rank 0.
void require_same_storage(const SlotLayout& layout, comm::Control& control);

/// Collective. Throws Fault::communication naming the first rank whose parameters differ from rank 0's: such
/// replicas would train different models.
void check_replicas_agree(const ParameterStore& store, std::int64_t step, comm::Control& control);

}  // namespace lockstep::trainer
