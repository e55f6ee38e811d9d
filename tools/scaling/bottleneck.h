// Why a number of ranks is not as fast as it could be, from what its ranks waited for.
#pragma once

#include <string>

#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// Less than this of other programs is what every machine has.
inline constexpr double kFewCores = 0.1;

/// A few sentences: the cause that costs a step the most, the figures that say so, and what to try. `first`
/// is the reference of `row`, and may be `row` itself.
[[nodiscard]] std::string likely_cause(const Row& first, const Row& row);

}  // namespace lockstep::scaling
