// The text summary of a study: scaling efficiency, bottlenecks and settings to try.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

/// Statements for a proposal: the time to the target, how well each setting scales and how far, the fastest
/// setting, the cost of the whole training, the forecast and the caveats. A comparison or threshold is stated
/// as a fact only if the whole confidence interval supports it.
[[nodiscard]] std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows);

/// What a report begins with: the efficiency, the bottleneck, the best variant and the forecast. All but the
/// bottleneck are among the `findings`.
[[nodiscard]] std::vector<std::string> headline_of(const Study& study, const std::vector<Row>& rows,
                                                   const std::vector<std::string>& findings);

/// For the user only: failures, outliers, the likely bottleneck of each mode, and what to try.
[[nodiscard]] std::vector<std::string> diagnosis_of(const Study& study, const std::vector<Row>& rows);

}  // namespace lockstep::scaling
