// Object detection in a report: average precision by class, and true and predicted boxes on an image. Line
// styles and labels carry all information, so that nothing depends on colour.
#pragma once

#include <string>

#include "analysis/report/escape.h"
#include "analysis/report/evaluation_record.h"

namespace lockstep::report {

/// A row per class; no rows if the targets are not boxes.
[[nodiscard]] Table precision_table(const EvaluationRecord& record);

/// HTML that explains the line styles and the class numbers of boxes_figure().
[[nodiscard]] std::string boxes_legend(const EvaluationRecord& record);

/// An HTML figure: the first image of the sample with its boxes, as SVG.
[[nodiscard]] std::string boxes_figure(const ShownSample& sample);

}  // namespace lockstep::report
