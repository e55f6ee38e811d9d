// Average precision (AP) of detections by COCO's rule (Lin et al., 2014), as pycocotools computes it. In each
// image and class, detections in descending order of score take the free true box with the greatest IoU above
// a threshold. AP is the mean, over 101 recall values, of the best precision at that or a higher recall.
// As in the VOC development kit, a detection is ignored if the box that it overlaps most is difficult.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "core/config/options.h"
#include "trainer/metric/detections.h"

namespace lockstep::trainer {

/// The score threshold, suppression and limit among the settings of the metric average_precision.
[[nodiscard]] DetectionOptions detection_options(const Options& settings);

/// A detection after matching.
struct MatchedDetection {
  float score;
  std::int32_t label;
  std::uint32_t hits;     ///< bit t: it is a true positive at threshold t
  std::uint32_t ignored;  ///< bit t: it matches an ignored box, and counts as neither true nor false
};

class PrecisionTally {
 public:
  /// `settings` are those of the metric average_precision. Throws Fault::config for invalid thresholds.
  PrecisionTally(const Options& settings, std::int64_t classes);

  /// Adds the next labelled image. Labels must be valid classes, and scores must not be NaN.
  /// `truth` must not include the difficult boxes.
  void add(std::vector<Detection> detections, std::span<const data::LabelledBox> truth,
           const data::IgnoredBoxes& ignored = {});
  [[nodiscard]] const std::vector<MatchedDetection>& matches() const noexcept { return matches_; }
  /// The number of true boxes per class.
  [[nodiscard]] const std::vector<double>& boxes() const noexcept { return boxes_; }

  /// The results for the matches() and boxes() of all images; among equal scores, earlier matches rank
  /// higher. "average_precision" is the mean over the classes that have boxes, at the first threshold. Then
  /// follow "ap75" and so on for the other thresholds, "ap50_95", and per class "ap50_class_0" and so on.
  [[nodiscard]] std::vector<std::pair<std::string, double>> results(std::span<const MatchedDetection> matches,
                                                                    std::span<const double> boxes) const;

 private:
  void match_class(std::span<const Detection> detections, std::span<const data::LabelledBox> truth,
                   const data::IgnoredBoxes& uncounted);

  std::vector<double> thresholds_;  ///< those of the settings, then COCO's ten
  std::size_t most_per_class_;
  std::vector<MatchedDetection> matches_;
  std::vector<double> boxes_;
};

}  // namespace lockstep::trainer
