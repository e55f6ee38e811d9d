// Extrapolates a scaling study to other rank counts: `lockstep scale ... --forecast 64,1024`.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "analysis/forecast/fit.h"
#include "analysis/scaling/study.h"
#include "core/config/options.h"

namespace lockstep::scaling {

struct ForecastRequest {
  std::vector<int> ranks;  ///< ascending; empty if no forecast was requested
  std::string link;
  std::function<Config(const std::vector<std::string>& overrides)> config_with;
  forecast::MachineOverrides overrides = {};
};

/// Forecasts each curve from its measured points and the calibration in `folder`, if any. Throws
/// Fault::config if the forecast does not support the config.
[[nodiscard]] StudyForecast outlook_of(const ForecastRequest& request, const Study& study,
                                       const std::string& folder);
/// Runs the same config checks before anything is measured.
void check_forecast(const ForecastRequest& request, const Config& config);

}  // namespace lockstep::scaling
