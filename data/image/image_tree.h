// The images of a folder and of the folders below it, by name only. What is no image (Thumbs.db, .DS_Store,
// lists, notes) is left out and counted by its kind.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

namespace lockstep::data {

struct ImageTree {
  std::string name;
  std::string path;
  std::vector<ImageTree> folders;   ///< sorted by name; those that hold files but no image are left out
  std::vector<std::string> images;  ///< names of files, sorted

  /// Images here and below.
  [[nodiscard]] std::int64_t count() const;
  /// Calls visit(folder, name) for the images here, then for those of the folders below.
  template <class Visit>
  void each(const Visit& visit) const {
    for (const auto& image : images) visit(*this, image);
    for (const auto& below : folders) below.each(visit);
  }
};

/// What was left out: "Thumbs.db", "*.csv", ... and how many there were.
using LeftOut = std::map<std::string, std::int64_t>;

/// Follows symbolic links, but not back into a folder that it came through. Throws Fault::data when a folder
/// cannot be read.
[[nodiscard]] ImageTree read_image_tree(const std::string& path, LeftOut& left_out);

/// "a/cat.0" of "a/cat.0.jpg"; names without an image's ending stay.
[[nodiscard]] std::string without_image_ending(const std::string& path);

/// "a, b, c and 5 more": at most `most` of the names.
[[nodiscard]] std::string some_of(const std::vector<std::string>& names, std::size_t most = 5);

}  // namespace lockstep::data
