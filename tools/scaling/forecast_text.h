// The forecast of a study as text. Its numbers come from tools/forecast.
#pragma once

#include <string>
#include <vector>

#include "tools/report/escape.h"
#include "tools/scaling/study.h"

namespace lockstep::scaling {

/// The predicted points, and the expected gain of other settings at the last one. Empty without a forecast.
[[nodiscard]] std::vector<Table> forecast_tables(const StudyForecast& outlook);
/// Describes the expected bottleneck at the last point of each mode and the gain of the best alternative.
[[nodiscard]] std::vector<std::string> forecast_findings(const StudyForecast& outlook);

}  // namespace lockstep::scaling
