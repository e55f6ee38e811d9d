// The files that describe a whole dataset: Ultralytics' data.yaml, lists of class names, and lists of the
// images of a split (ImageSets/Main/train.txt, Darknet's train.txt).
#pragma once

#include <string>
#include <vector>

#include "data/annotations/image_index.h"

namespace lockstep::data {

struct ClassFile {
  std::string path;                ///< empty: none was found
  std::vector<std::string> names;  ///< by class index; empty for an index that has none
  bool keypoints = false;          ///< the label rows end with keypoints
};

/// Whether the name of a file suggests class names: *.yaml, *.names, classes.txt, ...
[[nodiscard]] bool may_name_classes(const std::string& path);
/// The first of `files` that names classes. Throws Fault::data if it is malformed, or if its counterparts in
/// other directories contradict it.
[[nodiscard]] ClassFile read_class_file(const std::vector<std::string>& files);

/// The split of each image according to the YAML files and lists among `files`; `none` if they state none.
/// Appends to `notes` which files were used.
[[nodiscard]] std::vector<SplitKind> read_split_lists(const std::vector<std::string>& files,
                                                      const ImageIndex& images,
                                                      std::vector<std::string>& notes);

}  // namespace lockstep::data
