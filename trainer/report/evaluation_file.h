// evaluation.json in the run directory: details of the last evaluation, for reports
// (docs/reference/run-files.md).
#pragma once

#include <string>

#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

/// Replaces the file. `weights` names what was evaluated, such as "step-500". Returns the error message if
/// writing fails; otherwise empty.
[[nodiscard]] std::string write_evaluation(const std::string& directory, const std::string& weights,
                                           const Evaluation& evaluation);

}  // namespace lockstep::trainer
