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

namespace lockstep::data {

/// The subgroup. Its datasets are boxes f32 [rows, 6] (those of data/boxes.h, then 0 or a mark),
/// size i32 [2] (height and width), and file and id u8 [bytes] (text, padded with zeros).
inline constexpr const char* kOriginalGroup = "original";
inline constexpr std::int64_t kOriginalBoxColumns = 6;
inline constexpr float kCrowdMark = 1, kDifficultMark = 2;
/// An optional dataset of the subgroup: the marked boxes again, in stored pixels.
inline constexpr const char* kIgnoredBoxes = "ignored";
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

/// By sample, in stored pixels; empty if no file has any. Throws Fault::data if they are malformed.
[[nodiscard]] std::vector<IgnoredBoxes> read_ignored_boxes(const Dataset& set);

}  // namespace lockstep::data
