// Draws the curves of a sweep so that colours and markers follow its settings.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/chart.h"
#include "analysis/scaling/study.h"

namespace lockstep::scaling {

/// Returns the values of a curve's settings that differ among `curves`, such as "ring, int8". A value that is
/// only a number or a truth value keeps its key.
[[nodiscard]] std::string short_name(const Curve& curve, const std::vector<const Curve*>& curves);

/// Returns the chart as SVG. `curves` has the curve of each of its first lines; forecasts and later lines
/// keep their names. If several settings vary, one selects the colours, one the markers, and the others
/// the panel. The scaling mode counts as a setting.
[[nodiscard]] std::string sweep_chart(const report::LineChart& chart,
                                      const std::vector<const Curve*>& curves);

}  // namespace lockstep::scaling
