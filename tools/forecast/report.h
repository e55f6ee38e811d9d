// A forecast as a table for people and as JSON.
#pragma once

#include <string>
#include <vector>

#include "tools/forecast/forecast.h"

namespace lockstep::trainer {

/// Efficiencies at one number of ranks when the link of a node is another.
struct Sensitivity {
  int ranks = 1;
  std::vector<double> faster;  ///< by kLinkFactors
  double no_latency = 1;
};

/// How many times as fast the link is.
inline constexpr double kLinkFactors[] = {0.25, 0.5, 1, 2, 4};

/// The fastest schedule is chosen for each link.
[[nodiscard]] Sensitivity sensitivity(const StepLoad& load, const Machine& machine, int ranks,
                                      const ScheduleChoice& choice);

struct Forecast {
  std::vector<ForecastRow> rows;
  std::vector<Sensitivity> links;  ///< empty: nobody asked
};

[[nodiscard]] std::string forecast_table(const StepLoad& load, const Machine& machine,
                                         const Forecast& forecast);
[[nodiscard]] std::string forecast_json(const StepLoad& load, const Machine& machine,
                                        const Forecast& forecast);

}  // namespace lockstep::trainer
