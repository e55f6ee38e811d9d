// The diagnosis of `lockstep train` (job/bottleneck/monitor.h), and its status.json.
#pragma once

#include <memory>

#include "trainer/run/observers/step_observers.h"

namespace lockstep::trainer {

/// Collective. Under an asynchronous rule it reports only the progress, because ranks share no steps.
[[nodiscard]] std::unique_ptr<StepObserver> make_diagnosis_observer(RunContext& run,
                                                                    const Checkpointer& checkpointer);

}  // namespace lockstep::trainer
