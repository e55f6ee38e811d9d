// Labels for images without class directories. They come from a list with one "file name, class" line per
// image (as for ImageNet's validation set and most competitions), or from the file names.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "data/image/label_list.h"

namespace lockstep::data {

class ImageLabels {
 public:
  /// `source` is "names" or the path of a list; `images` are relative to the dataset root. Throws Fault::data
  /// like read_label_list(), and if the list has two classes for one name.
  ImageLabels(const std::string& source, const LabelColumns& columns, const std::vector<std::string>& images);
  /// How the list was read; may be empty.
  [[nodiscard]] const std::string& note() const noexcept { return note_; }
  /// The class of the image at `path` (relative to the dataset root), or empty. The list may omit directories
  /// and the extension. Throws Fault::data if one line matches two images.
  [[nodiscard]] std::string class_of(const std::string& path);

 private:
  struct Line {
    std::string label;
    std::int64_t number = 0;
    std::string image;  ///< the image that this line matched
  };
  void add(const LabelList::Entry& entry);
  std::string source_, note_;
  std::unordered_map<std::string, Line> lines_;
};

/// "cat" for "cat.0.jpg", "yorkshire_terrier" for "yorkshire_terrier_12.jpg"; empty for "12.jpg".
[[nodiscard]] std::string class_in_name(std::string_view file);

}  // namespace lockstep::data
