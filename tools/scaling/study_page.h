// The HTML report of a scaling study.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

[[nodiscard]] std::string study_page(const Study& study, const std::vector<Row>& rows,
                                     const std::vector<std::string>& findings);

}  // namespace lockstep::scaling
