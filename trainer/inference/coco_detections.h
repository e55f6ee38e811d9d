// Assigns detections in COCO's results format to the samples and classes of a dataset.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "data/annotations/original_boxes.h"
#include "trainer/metric/average_precision.h"

namespace lockstep::trainer {

/// What the ids of the results refer to.
struct CocoIds {
  /// An image_id is the id of an original image, or else its file name. Null: it is the index of a sample.
  const data::OriginalBoxes* original = nullptr;
  std::int64_t first_label = 0;  ///< the category_id of class 0, if the annotations had no ids
};

/// The detections of each sample. Those of other images are skipped and reported in `notes`. Throws
/// Fault::data for an invalid result or an unknown category, and if no image is in the dataset.
[[nodiscard]] std::vector<std::vector<Detection>> read_coco_detections(const std::string& path,
                                                                       const data::Dataset& set,
                                                                       const CocoIds& ids,
                                                                       std::vector<std::string>& notes);

/// Matches detections on the original images with their annotations.
void tally_original_boxes(const data::OriginalBoxes& original, std::vector<std::vector<Detection>> detections,
                          PrecisionTally& tally);

}  // namespace lockstep::trainer
