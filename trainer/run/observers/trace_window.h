// Traces run.trace_steps steps into RUN/trace/rank-R.json, in the Trace Event Format of Perfetto and
// chrome://tracing. A rank appears as a process and a track as a thread; times are in microseconds.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "core/device/trace.h"
#include "trainer/run/observers/step_observers.h"

namespace lockstep::trainer {

[[nodiscard]] std::unique_ptr<StepObserver> make_trace_window(RunContext& run);

/// The `spans` of `rank` as a document in that format.
[[nodiscard]] std::string trace_text(const std::vector<TracedSpan>& spans, int rank);

}  // namespace lockstep::trainer
