// The study in words: how well it scales, what limits it, and which setting to try.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// Sentences: how well each setting scales, which one is best, what readers should know of the measurement
/// (drift, disturbed launches, notes), then for each mode the likely cause of what is lost, and last what
/// the forecast says of more ranks.
[[nodiscard]] std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows);

}  // namespace lockstep::scaling
