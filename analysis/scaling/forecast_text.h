// The forecast of a study as text. Its numbers come from analysis/forecast.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/escape.h"
#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

/// The predicted points; the model's error on the measured points, if any; and last, the expected gain of
/// other settings. Empty without a forecast.
[[nodiscard]] std::vector<Table> forecast_tables(const StudyForecast& outlook);
/// The assumptions, and the efficiency and expected bottleneck at the last point of each mode, with its
/// distance from the measured `rows`. No advice.
[[nodiscard]] std::vector<std::string> forecast_findings(const StudyForecast& outlook,
                                                         const std::vector<Row>& rows = {});
/// That distance alone; empty if the forecast of `mode` does not extrapolate.
[[nodiscard]] std::string forecast_reach(const StudyForecast& outlook, const std::vector<Row>& rows,
                                         Mode mode);
/// The setting that is expected to help most in each mode.
[[nodiscard]] std::vector<std::string> forecast_advice(const StudyForecast& outlook);

}  // namespace lockstep::scaling
