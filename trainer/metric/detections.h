// From a detector's prediction to its detections. The prediction of one sample is f32 [4 + classes,
// candidates]: ymin, xmin, ymax and xmax in input pixels, then a score in [0, 1] per class.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "data/boxes.h"

namespace lockstep::trainer {

struct Detection {
  data::LabelledBox box;
  float score = 0;
};

/// Reports and, by default, `lockstep predict` show the detections with at least this score.
inline constexpr double kShownScore = 0.25;

struct DetectionOptions {
  double min_score = 0.001;  ///< candidates with a lower score are dropped
  double nms_iou = 0.45;     ///< a box suppresses those of its class with a greater IoU; 1: none
  std::int64_t most_per_class = 100;
  data::PlaneSize image = {};  ///< boxes are clipped to it, unless it is empty
};

/// Thresholds the scores, then runs greedy non-maximum suppression per class. The result is in descending
/// order of score; ties are in order of class, then candidate. Candidates without area or with NaN are
/// dropped.
[[nodiscard]] std::vector<Detection> detections_of(std::span<const float> prediction, std::int64_t classes,
                                                   const DetectionOptions& options);

}  // namespace lockstep::trainer
