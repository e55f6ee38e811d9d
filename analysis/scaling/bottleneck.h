// Measures the overheads of a study from the wait times of the ranks and from the comparison with fewer
// ranks. job/bottleneck/rule.h selects the bottleneck among them, as it does for a run.
#pragma once

#include <string>

#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

/// CPU use by other programs below this many cores is normal background load.
inline constexpr double kFewCores = 0.1;

/// Describes the bottleneck, the evidence for it and what to try. `first` is the reference of `row`, and may
/// be `row` itself.
[[nodiscard]] std::string describe_bottleneck(const Row& first, const Row& row);

}  // namespace lockstep::scaling
