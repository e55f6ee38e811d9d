// An imported detection set keeps its annotations as they were before cropping and resizing, in the subgroup
// "original" of each split. Another program's detections on the original images are evaluated against them.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "data/boxes.h"
#include "data/dataset.h"
#include "data/schema/boxes/original_rows.h"

namespace lockstep::data {

/// Followed by the name of a split, an attribute of the file: a line "class id" per category of the
/// annotations.
inline constexpr const char* kCategoryIdsFact = "category_ids_";

struct OriginalImage {
  std::string id;                  ///< empty unless the annotations had ids
  std::string file;                ///< below the input directory
  std::vector<LabelledBox> boxes;  ///< without the ignored ones
  IgnoredBoxes ignored;
};

struct OriginalBoxes {
  std::vector<OriginalImage> images;                      ///< by sample
  std::map<std::string, std::int32_t> class_of_category;  ///< by id; empty unless the annotations had ids
};

/// Nothing unless every file of the split has them. Throws Fault::data if they are malformed.
[[nodiscard]] std::optional<OriginalBoxes> read_original_boxes(const Dataset& set);

}  // namespace lockstep::data
