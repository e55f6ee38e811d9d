// An HTML report that shows training runs side by side.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/comparison.h"
#include "analysis/report/escape.h"
#include "analysis/report/ranking.h"
#include "analysis/report/run_record.h"

namespace lockstep::report {

/// One row per result that any run has, and one column per run.
[[nodiscard]] Table results_table(const std::vector<RunRecord>& runs);
/// The settings that differ between the runs.
[[nodiscard]] Table differences_table(const std::vector<RunRecord>& runs);

/// An <svg> element with the training loss and each evaluation metric against time. Empty without any.
[[nodiscard]] std::string curves_figure(std::vector<RunRecord> runs);

/// The ranking, and the curves of the best runs.
[[nodiscard]] std::string ranking_page(const Ranking& ranking);

/// `comparison` compares two groups of these runs and is shown first.
[[nodiscard]] std::string runs_page(const std::vector<RunRecord>& runs, const Comparison& comparison = {});

}  // namespace lockstep::report
