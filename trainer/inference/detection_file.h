// Evaluates detections from a CSV file or from COCO results, without a model.
#pragma once

#include <string>

#include "core/config/options.h"
#include "data/dataset.h"
#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

/// Single process. The average precision of the detections in `path` on the config's evaluation split, which
/// is read like `known` if that is not null. The file holds COCO results, or a table with the columns sample,
/// ymin, xmin, ymax, xmax, class and score, and optionally file. No threshold or suppression is applied.
/// Throws Fault::data, naming the row, for an invalid detection.
[[nodiscard]] Evaluation evaluate_detections(const Config& config, const std::string& path,
                                             const data::Dataset* known);

}  // namespace lockstep::trainer
