// What a study would look like on ranks that nobody has: `lockstep scale ... --forecast 64,1024`.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "tools/forecast/forecast.h"
#include "tools/scaling/study.h"

namespace lockstep::programs {

void add_forecast_options(cxxopts::Options& options);

struct ForecastWish {
  std::vector<int> ranks;  ///< growing; empty: nobody asked
  std::string link;
  trainer::Machine machine;  ///< but for its computing
};
/// Throws Fault::config for words that do not fit.
[[nodiscard]] ForecastWish forecast_wish(const cxxopts::ParseResult& words);

/// Forecasts each mode of the study from its reference, which must have launches; of a sweep its first
/// settings. `words` name the recipe.
/// Throws Fault::config for a recipe that no forecast knows.
[[nodiscard]] scaling::Outlook outlook_of(const ForecastWish& wish, const cxxopts::ParseResult& words,
                                          const scaling::Study& study);
/// The same checks of the recipe, before anything is measured.
void check_forecast(const ForecastWish& wish, const Config& config);

}  // namespace lockstep::programs
