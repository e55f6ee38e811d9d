// One HTML page about training runs, beside each other.
#pragma once

#include <string>
#include <vector>

#include "tools/report/comparison.h"
#include "tools/report/escape.h"
#include "tools/report/run_record.h"

namespace lockstep::scaling {

/// What came of them: a row for each fact that any run has, a column for each run.
[[nodiscard]] Table results_table(const std::vector<RunRecord>& runs);
/// Settings that are not the same in all of them.
[[nodiscard]] Table differences_table(const std::vector<RunRecord>& runs);

/// `comparison`: of two sides of these runs, shown first.
[[nodiscard]] std::string runs_page(const std::vector<RunRecord>& runs, const Comparison& comparison = {});

}  // namespace lockstep::scaling
