// Decides which categories are the same class. Within a COCO file or a YOLO set, the id identifies a class,
// as in pycocotools and Ultralytics. Between files, and in formats without ids, the name does.
#pragma once

#include <string>
#include <vector>

#include "data/annotations/find_annotations.h"

namespace lockstep::data {

/// Names every category, so that two have the same name only if they are one class. YOLO's categories stay
/// distinct even then. `given` is --class-names, and gets the same spellings. Returns notes for the user.
[[nodiscard]] std::vector<std::string> identify_classes(FoundAnnotations& found,
                                                        std::vector<std::string>& given, bool keeps_case);

}  // namespace lockstep::data
