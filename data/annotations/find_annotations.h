// Searches for the annotations of a directory of images, and decides between formats.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "core/config/options.h"
#include "data/annotations/annotations.h"
#include "data/annotations/image_index.h"

namespace lockstep::data {

inline constexpr std::string_view kCocoFormat = "COCO", kVocFormat = "Pascal VOC", kYoloFormat = "YOLO";

struct FoundAnnotations {
  ImageIndex index;
  std::string_view format = {};
  std::vector<Annotations> sets = {};    ///< at least one
  std::vector<std::string> nearby = {};  ///< the files that may define splits
};

/// Reads --labels, which is a file or a directory, or else searches --input and its sibling directories such
/// as "labels". Appends to `notes` what it ignores. Throws Fault::data like the readers, and if --labels has
/// boxes for none of the images.
[[nodiscard]] std::optional<FoundAnnotations> find_annotations(const Options& settings,
                                                               std::vector<std::string>& notes);

}  // namespace lockstep::data
