// What `lockstep forecast` starts from: a config, a run directory or the directory of a scaling study.
#pragma once

#include <cxxopts.hpp>
#include <optional>
#include <string>
#include <vector>

#include "analysis/forecast/forecast.h"
#include "analysis/forecast/measurements.h"

namespace lockstep::cli {

struct ForecastSource {
  Config measured_config;
  Config config;                          ///< with the overrides of --set
  forecast::Measurements measured = {};   ///< no points for a config
  std::vector<std::string> changes = {};  ///< the overrides that were not measured
  std::vector<std::string> sweep = {};    ///< the settings of the measured curve
  forecast::Scaling scaling = forecast::Scaling::weak;
  std::optional<scaling::Study> script_study = {};

  /// For `config` or `measured_config`.
  [[nodiscard]] forecast::StepLoad load(const Config& settings, const forecast::GivenSamples& samples) const;
};

/// `mode`: the one that was requested, if any. Of a study, takes the curve of that mode that shares the most
/// sweep settings with the overrides. Throws Fault::config if a directory holds no step times.
[[nodiscard]] ForecastSource forecast_source(const cxxopts::ParseResult& words,
                                             std::optional<forecast::Scaling> mode);

/// StepLoad::batch: as measured, unless --set changes it. None: that of the config's load.
[[nodiscard]] std::optional<std::int64_t> forecast_batch(const ForecastSource& source);

}  // namespace lockstep::cli
