// Classes of images that lie in no class folder: named by a list (a line "file name, class" per image, as
// published with ImageNet's validation images and most competitions), or by the file names themselves.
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
  /// `source` is "names" or the path of a list; `images` are the paths within the data set. Throws
  /// Fault::data like read_label_list(), and if the list has two classes for one name.
  ImageLabels(const std::string& source, const LabelColumns& columns, const std::vector<std::string>& images);
  /// How the list was read; may be empty.
  [[nodiscard]] const std::string& note() const noexcept { return note_; }
  /// The class of the image at `path`, within the data set; empty when there is none. A list may name it with
  /// or without its folders and its ending. Throws Fault::data when one line stands for two images.
  [[nodiscard]] std::string class_of(const std::string& path);

 private:
  struct Line {
    std::string label;
    std::int64_t number = 0;
    std::string image;  ///< that it stood for
  };
  void add(const LabelList::Entry& entry);
  std::string source_, note_;
  std::unordered_map<std::string, Line> lines_;
};

/// "cat" of "cat.0.jpg", "yorkshire_terrier" of "yorkshire_terrier_12.jpg"; empty for "12.jpg".
[[nodiscard]] std::string class_in_name(std::string_view file);

}  // namespace lockstep::data
