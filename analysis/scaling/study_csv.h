// A study for spreadsheets. The column `disclosures` repeats the disclosures of caveats.h.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

/// A header line, then one line per row with all values; unknown values are empty.
[[nodiscard]] std::string csv_text(const std::vector<Row>& rows, const std::string& disclosures = "");
/// The same for the forecast points; empty without a forecast.
[[nodiscard]] std::string forecast_csv_text(const StudyForecast& outlook, const std::string& disclosures);

}  // namespace lockstep::scaling
