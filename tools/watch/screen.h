// Lays out the screen of `lockstep watch`.
#pragma once

#include <vector>

#include "tools/watch/run_view.h"
#include "tools/watch/terminal.h"

namespace lockstep::watch {

/// Spare rows go to the slowest ranks, the loss curve and the output.
[[nodiscard]] std::vector<ScreenLine> screen_of(const RunView& view, const Display& display);

}  // namespace lockstep::watch
