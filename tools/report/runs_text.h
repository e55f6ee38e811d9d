// Training runs for a terminal, as on a login node without a browser.
#pragma once

#include <string>
#include <vector>

#include "tools/report/run_record.h"

namespace lockstep::scaling {

/// What came of each run in a few lines: results, curves, the weakest classes.
[[nodiscard]] std::string runs_text(const std::vector<RunRecord>& runs);

}  // namespace lockstep::scaling
