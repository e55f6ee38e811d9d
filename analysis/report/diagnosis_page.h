// The part of a run's HTML report that shows where its time goes: what `lockstep watch` shows, as figures.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/run_record.h"

namespace lockstep::report {

/// The verdicts, the division of the step, the slowest ranks and the GPUs. Empty if no run has a diagnosis.
[[nodiscard]] std::string diagnosis_part(const std::vector<RunRecord>& runs);

/// The same in a few lines for the terminal.
[[nodiscard]] std::string diagnosis_lines(const RunRecord& run);

}  // namespace lockstep::report
