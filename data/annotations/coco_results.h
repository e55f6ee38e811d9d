// Reads detections in COCO's results format: https://cocodataset.org/#format-results.
#pragma once

#include <functional>
#include <string>

#include "data/annotations/annotations.h"

namespace lockstep::data {

/// Integer ids are converted to text.
struct CocoResult {
  std::string image_id, category_id;
  AnnotatedBox box;  ///< only the corners are set
  double score = 0;
};

/// Whether a text file starts like JSON. Throws Fault::data like TextFile.
[[nodiscard]] bool starts_like_json(const std::string& path);

/// The file is an array of results, or has them under "annotations". Throws Fault::data, with the number of
/// the result, if one is incomplete.
void read_coco_results(const std::string& path, const std::function<void(const CocoResult&)>& visit);

}  // namespace lockstep::data
