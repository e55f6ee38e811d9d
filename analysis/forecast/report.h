// Formats a forecast as a table or as JSON.
#pragma once

#include <string>
#include <vector>

#include "analysis/forecast/fit.h"

namespace lockstep::forecast {

/// Scaling efficiency at one number of ranks with different inter-node links.
struct Sensitivity {
  int ranks = 1;
  std::vector<double> faster;  ///< by kLinkFactors
  double no_latency = 1;
};

/// Bandwidth multipliers.
inline constexpr double kLinkFactors[] = {0.25, 0.5, 1, 2, 4};

/// Uses the fastest of the chosen all-reduce algorithms for each link. `row` is the forecast on `machine`,
/// whose measured overhead is kept.
[[nodiscard]] Sensitivity sensitivity(const StepLoad& load, const Machine& machine, const ForecastRow& row,
                                      const ScheduleChoice& choice);

struct Forecast {
  std::vector<ForecastRow> rows;
  std::vector<Sensitivity> links;  ///< empty if not requested
  std::vector<PointCheck> checks;
  std::vector<std::string> notes;
};

[[nodiscard]] std::string forecast_table(const StepLoad& load, const Machine& machine,
                                         const Forecast& forecast);
[[nodiscard]] std::string forecast_json(const StepLoad& load, const Machine& machine,
                                        const Forecast& forecast);

}  // namespace lockstep::forecast
