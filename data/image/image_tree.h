// Lists the image file names in a directory tree. Other files (Thumbs.db, .DS_Store, lists, notes) are
// skipped and counted by kind.
#pragma once

#include <cstdint>
#include <filesystem>
#include <map>
#include <string>
#include <vector>

namespace lockstep::data {

struct ImageTree {
  std::string name;
  std::string path;
  std::vector<ImageTree> folders;       ///< sorted by name; omits those with files but no images
  std::vector<std::string> images;      ///< sorted file names
  bool numbered = false;                ///< its directories stand for the class numbers of WebDataset shards
  bool has_archives = false;            ///< it is an archive, or its directories stand for archives
  std::vector<std::string> notes = {};  ///< only at the root

  /// Number of images, including subdirectories.
  [[nodiscard]] std::int64_t count() const;
  /// Their paths, in the order of each().
  [[nodiscard]] std::vector<std::string> paths() const;
  /// Calls visit(folder, name) for the images in this directory, then for those in subdirectories.
  template <class Visit>
  void each(const Visit& visit) const {
    for (const auto& image : images) visit(*this, image);
    for (const auto& below : folders) below.each(visit);
  }
};

/// Number of skipped files by kind: "Thumbs.db", "*.csv", ...
using SkippedFiles = std::map<std::string, std::int64_t>;

/// Returns the key in SkippedFiles for a file that is no image.
[[nodiscard]] std::string kind_of_file(const std::filesystem::path& path);

/// Returns `path` if it is a file. For a directory that has archives but no subdirectories or images, returns
/// those archives.
[[nodiscard]] std::vector<std::string> archives_at(const std::string& path);

/// Whether the other files of read_image_tree() include those in archives, which only ByteStream can read.
enum class ArchivedFiles : std::uint8_t { omitted, listed };

/// Follows symbolic links unless they form a cycle. Lists the content of archives_at(), if there are any.
/// Throws Fault::data if a directory cannot be read. `others`, if not null, receives the paths of the visible
/// regular files that are not images.
[[nodiscard]] ImageTree read_image_tree(const std::string& path, SkippedFiles& left_out,
                                        std::vector<std::string>* others = nullptr,
                                        ArchivedFiles archived = ArchivedFiles::omitted);

/// "a/cat.0" for "a/cat.0.jpg"; names without an image extension are unchanged.
[[nodiscard]] std::string without_image_extension(const std::string& path);

/// "a, b, c and 5 more": at most `most` of the names.
[[nodiscard]] std::string abbreviated_list(const std::vector<std::string>& names, std::size_t most = 5);

}  // namespace lockstep::data
