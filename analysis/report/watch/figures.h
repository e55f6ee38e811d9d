// The bars, the curve and the table on the screen of `lockstep watch`.
#pragma once

#include <cstddef>
#include <vector>

#include "analysis/report/watch/terminal.h"
#include "job/report/run_status.h"

namespace lockstep::report::watch {

[[nodiscard]] ScreenLine progress_bar(double fraction, std::size_t columns, const Display& display);

/// The phases as segments, in `columns` for `full_ms`. Without colours, a segment repeats its initial.
[[nodiscard]] ScreenLine phase_bar(const trainer::StepPhases& phases, double full_ms, std::size_t columns,
                                   const Display& display);
/// One entry per known phase: "data 12.0 ms (23 %)".
[[nodiscard]] std::vector<Text> phase_legend(const trainer::StepPhases& phases);

/// From the top row down, with the range of its values; empty for fewer than two points.
[[nodiscard]] std::vector<ScreenLine> curve_of(const std::vector<trainer::LossHistory::Point>& history,
                                               std::size_t columns, std::size_t rows, const Display& display,
                                               bool from_zero = false);

/// A header and up to `most` ranks, the slowest first.
[[nodiscard]] std::vector<ScreenLine> rank_table(const std::vector<trainer::RankStatus>& ranks,
                                                 std::size_t most, const Display& display);

}  // namespace lockstep::report::watch
