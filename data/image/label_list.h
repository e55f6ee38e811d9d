// Reads a table that assigns classes to image files. The delimiter and the file column are those that match
// existing images; the label column is found by its header, or is a group of one-hot columns.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

namespace lockstep::data {

/// Columns selected by the user, by header or by position from 1. Empty: detect them.
struct LabelColumns {
  std::string file;
  std::vector<std::string> labels;  ///< several are one-hot columns
  bool keeps_case = false;          ///< see merged_classes()
};

struct LabelList {
  struct Entry {
    std::string file, label;
    std::int64_t line = 0;
  };
  std::vector<Entry> entries;  ///< without rows that lack an image or a label
  std::string note;            ///< which columns were used, if there was a choice
};

/// Whether a cell names an existing image.
using ImageLookup = std::function<bool(const std::string&)>;

/// Throws Fault::data if the label column cannot be determined or a row has several classes.
[[nodiscard]] LabelList read_label_list(const std::string& path, const LabelColumns& columns,
                                        const ImageLookup& exists);

}  // namespace lockstep::data
