// The text summary of a study: scaling efficiency, bottlenecks and settings to try.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// Statements for a proposal: the time to the target, how well each setting scales and how far, the fastest
/// setting, the cost of the whole training, the forecast and the caveats. A comparison or threshold is stated
/// as a fact only if the whole confidence interval supports it.
[[nodiscard]] std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows);

/// For the user only: failures, outliers, the likely bottleneck of each mode, and what to try.
[[nodiscard]] std::vector<std::string> diagnosis_of(const Study& study, const std::vector<Row>& rows);

}  // namespace lockstep::scaling
