// One reader per annotation format. Each picks its own files from a list, by name and content, and returns
// nothing if there are none. All throw Fault::data, with the file, for a malformed file of their format.
#pragma once

#include <string>
#include <vector>

#include "data/annotations/annotations.h"
#include "data/annotations/image_index.h"
#include "data/image/label_list.h"

namespace lockstep::data {

struct AnnotationSearch {
  const ImageIndex& images;
  std::vector<std::string> files;             ///< the candidates
  std::vector<std::string> class_files = {};  ///< those that may name YOLO's classes, the preferred first
  bool selected = false;                      ///< the user named the only candidate
  LabelColumns columns = {};                  ///< of a table
  std::vector<std::string> box_columns = {};  ///< the meaning of a table's four coordinates; empty: detect
};

[[nodiscard]] std::vector<Annotations> read_coco(const AnnotationSearch& search);
[[nodiscard]] std::vector<Annotations> read_voc(const AnnotationSearch& search);
[[nodiscard]] std::vector<Annotations> read_yolo(const AnnotationSearch& search);
[[nodiscard]] std::vector<Annotations> read_box_tables(const AnnotationSearch& search);

}  // namespace lockstep::data
