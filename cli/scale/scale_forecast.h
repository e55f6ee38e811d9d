// Extrapolates a scaling study to other rank counts: `lockstep scale ... --forecast 64,1024`.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "tools/forecast/fit.h"
#include "tools/scaling/study.h"

namespace lockstep::cli {

void add_forecast_options(cxxopts::Options& options);

struct ForecastRequest {
  std::vector<int> ranks;  ///< ascending; empty if no forecast was requested
  std::string link;
  const cxxopts::ParseResult* words = nullptr;  ///< non-owning
  trainer::MachineOverrides overrides = {};
};
/// Throws Fault::config for invalid arguments.
[[nodiscard]] ForecastRequest parse_forecast_request(const cxxopts::ParseResult& words);

/// Forecasts each scaling mode from its measured points and the calibration in `folder`, if any. For a sweep,
/// uses the first configuration. Throws Fault::config if the forecast does not support the config.
[[nodiscard]] scaling::StudyForecast outlook_of(const ForecastRequest& request, const scaling::Study& study,
                                                const std::string& folder);
/// Runs the same config checks before anything is measured.
void check_forecast(const ForecastRequest& request, const Config& config);

}  // namespace lockstep::cli
