// What the parts of a step engine share.
#pragma once

#include "comm/collectives.h"
#include "core/device/stream.h"
#include "core/device/trace.h"
#include "trainer/device/step_kernels.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

/// Lent by the engine to its parts, which ask for `trace` whenever they enqueue.
struct StepSite {
  Replica& replica;
  comm::Collectives& collectives;
  Stream& compute;
  const StepKernels& kernels;
  Trace* trace = nullptr;  ///< records what is done when; null: nobody does
};

}  // namespace lockstep::trainer
