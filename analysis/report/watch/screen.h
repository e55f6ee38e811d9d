// Lays out the screen of `lockstep watch`.
#pragma once

#include <vector>

#include "analysis/report/watch/run_view.h"
#include "analysis/report/watch/terminal.h"

namespace lockstep::report::watch {

/// Returns the state as one word, in its colour.
[[nodiscard]] Text short_state(RunState state);

/// Spare rows go to the slowest ranks, the loss curve and the output.
[[nodiscard]] std::vector<ScreenLine> screen_of(const RunView& view, const Display& display);

}  // namespace lockstep::report::watch
