// A plain-text report of training runs, for example for a login node without a browser.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/run_record.h"

namespace lockstep::report {

/// A short summary of each run: results, curves and the classes with the lowest accuracy.
[[nodiscard]] std::string runs_text(const std::vector<RunRecord>& runs);

}  // namespace lockstep::report
