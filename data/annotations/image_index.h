// Finds the image that an annotation refers to. Annotations omit directories and extensions, or keep the
// paths of another machine, and the same file name may occur in several splits.
#pragma once

#include <cstddef>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "data/image/image_tree.h"
#include "data/split_names.h"

namespace lockstep::data {

/// The split that a word of a file or directory name denotes: "instances_val2017", "trainval".
[[nodiscard]] SplitKind split_in_name(std::string_view name);

class ImageIndex {
 public:
  explicit ImageIndex(const ImageTree& tree);

  [[nodiscard]] std::size_t size() const noexcept { return paths_.size(); }
  [[nodiscard]] const std::string& path(std::size_t image) const { return paths_[image]; }
  /// The path below the root of the tree.
  [[nodiscard]] std::string relative_path(std::size_t image) const;
  /// The split that the directories of an image denote.
  [[nodiscard]] SplitKind split(std::size_t image) const { return splits_[image]; }
  /// Likewise for any file; directories above the root do not count.
  [[nodiscard]] SplitKind split_of_directories(const std::string& file) const;

  /// Whether any image has this file name, with or without its extension.
  [[nodiscard]] bool has_name(const std::string& name) const;
  /// The image that the annotation file `origin` calls `name`. If several have the file name, the directories
  /// in `name` decide, then the split of `origin` and the distance from it. Throws Fault::data for a tie.
  [[nodiscard]] std::optional<std::size_t> find(const std::string& name, const std::string& origin) const;

 private:
  using Parts = std::vector<std::string>;
  [[nodiscard]] Parts absolute_parts(const std::string& path) const;
  [[nodiscard]] const std::vector<std::size_t>* namesakes(const Parts& name) const;
  [[nodiscard]] const std::vector<std::size_t>* candidates(const Parts& name, const Parts& origin) const;

  std::string root_, working_directory_;
  Parts root_parts_;
  std::vector<std::string> paths_;
  std::vector<SplitKind> splits_;
  std::set<SplitKind> present_splits_;
  std::unordered_map<std::string, std::vector<std::size_t>> by_stem_;
  /// By the path without its extension and directories such as "images", so that labels/a.txt has the key of
  /// images/a.jpg. This avoids comparing all the namesakes in sets of video frames.
  std::unordered_map<std::string, std::vector<std::size_t>> by_place_;
};

}  // namespace lockstep::data
