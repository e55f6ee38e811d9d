// Which image of a folder belongs to which split and class. Classes are the training split's: its folders, or
// what a list says of its images. The other splits are read by those names.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "data/image/label_list.h"

namespace lockstep::data {

struct ListedImage {
  std::string path;
  std::int32_t label = 0;
};

struct ListedSplit {
  std::string name;  ///< "train", "test" or "validation"
  std::vector<ListedImage> images;
};

struct ImageListing {
  std::vector<std::string> class_names;
  std::vector<ListedSplit> splits;  ///< the first is "train"
  bool has_splits = false;          ///< false: a test split is still to be drawn
  std::vector<std::string> notes;   ///< what was left out or assumed
};

/// `labels` is empty, or what ImageLabels takes. Throws Fault::data when images have no class, or one that
/// the training split lacks.
[[nodiscard]] ImageListing list_images(const std::string& folder, const std::string& labels,
                                       const LabelColumns& columns = {});

}  // namespace lockstep::data
