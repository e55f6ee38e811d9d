// Presents the images in ZIP and tar archives as a directory tree, with paths such as "photos.zip/cat/1.jpg".
// A WebDataset sample, "1.jpg" with "1.cls", appears in a directory that is named after its class.
#pragma once

#include <cstddef>
#include <optional>
#include <string>
#include <vector>

#include "data/image/image_tree.h"

namespace lockstep::data {

/// Returns the tree of the images in `archives`, which is either `root` itself or the files in the directory
/// `root`. WebDataset shards are merged by the split in their names, and any other archive stands for a
/// subdirectory. The archives stay open for read_archived_image(). Throws Fault::data for a file that is
/// damaged or is not an archive. `others`, if not null, receives the paths of the other visible members.
[[nodiscard]] ImageTree read_archive_tree(const std::string& root, const std::vector<std::string>& archives,
                                          SkippedFiles& left_out, std::vector<std::string>* others = nullptr);

/// Returns the bytes of an image in a tree of read_archive_tree(), or nothing if `path` is not such an image.
/// Thread-safe.
[[nodiscard]] std::optional<std::vector<std::byte>> read_archived_image(const std::string& path);

}  // namespace lockstep::data
