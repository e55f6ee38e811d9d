// The part of a run's page that shows its last evaluation: accuracy by class, the confusion matrix, samples.
#pragma once

#include <string>

#include "tools/report/evaluation_record.h"

namespace lockstep::scaling {

/// HTML; empty where the run left nothing of the kind. `run` goes into the headings where it is not empty.
[[nodiscard]] std::string evaluation_part(const EvaluationRecord& record, const std::string& run);

/// The confusion matrix as SVG, in shares of each class; empty for more classes than a page can show.
[[nodiscard]] std::string confusion_svg(const EvaluationRecord& record);

}  // namespace lockstep::scaling
