// The context shared by the components of a step engine.
#pragma once

#include "comm/collectives.h"
#include "core/device/stream.h"
#include "core/device/trace.h"
#include "trainer/device/step_kernels.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

/// Owned by the engine. Components read `trace` each time they enqueue work.
struct StepContext {
  Replica& replica;
  comm::Collectives& collectives;
  Stream& compute;
  const StepKernels& kernels;
  Trace* trace = nullptr;  ///< null: tracing is off
};

}  // namespace lockstep::trainer
