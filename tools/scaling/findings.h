// The text summary of a study: scaling efficiency, bottlenecks and settings to try.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// In order: how well each setting scales, the best setting, measurement caveats (drift, outliers, notes),
/// the likely bottleneck of each mode, and the forecast for more ranks.
[[nodiscard]] std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows);

}  // namespace lockstep::scaling
