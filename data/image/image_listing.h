// Assigns the images in a directory to splits and classes. The training split defines the classes, through
// its subdirectories or a label list. The other splits are matched by class name.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "data/image/label_list.h"

namespace lockstep::data {

struct ListedImage {
  std::string path;
  std::int32_t label = 0;
  std::string mask = {};       ///< the path of its segmentation mask, which replaces the label
  std::size_t annotation = 0;  ///< in a detection set, the index of its boxes
};

struct ListedSplit {
  std::string name;  ///< "train", "test" or "validation"
  std::vector<ListedImage> images;
};

struct ImageListing {
  std::vector<std::string> class_names;
  std::vector<ListedSplit> splits;  ///< the first is "train"
  bool has_splits = false;          ///< false: a test split must still be sampled
  std::vector<std::string> notes;   ///< what was skipped or assumed
};

/// `labels` is empty, or a source for ImageLabels. Throws Fault::data if images have no class, or a class
/// that is not in the training split.
[[nodiscard]] ImageListing list_images(const std::string& folder, const std::string& labels,
                                       const LabelColumns& columns = {});

}  // namespace lockstep::data
