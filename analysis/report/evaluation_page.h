// The part of a run's page that shows its last evaluation: accuracy by class, the confusion matrix, samples.
#pragma once

#include <string>

#include "analysis/report/evaluation_record.h"

namespace lockstep::report {

/// HTML; empty if the run saved no evaluation details. A non-empty `run` is added to the headings.
[[nodiscard]] std::string evaluation_part(const EvaluationRecord& record, const std::string& run);

/// The row-normalised confusion matrix as SVG; empty if there are too many classes to display.
[[nodiscard]] std::string confusion_svg(const EvaluationRecord& record);

}  // namespace lockstep::report
