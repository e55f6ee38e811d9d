// The figures of a study: speed-up, efficiency, the step time breakdown and the time to the target.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

struct StudyFigure {
  std::string file;  ///< "speedup.svg"
  std::string svg;   ///< an inline element; empty if the study has nothing to draw
  std::string caption;
};

/// Always the same files in the same order. `note` is printed in each figure.
[[nodiscard]] std::vector<StudyFigure> study_figures(const Study& study, const std::vector<Row>& rows,
                                                     const std::string& note);
/// Returns a breakdown with at most eight bars, or an empty figure if the whole one is no larger.
[[nodiscard]] StudyFigure short_breakdown(const std::vector<Row>& rows);

}  // namespace lockstep::scaling
