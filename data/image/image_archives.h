// Presents the images in ZIP and tar archives as a directory tree, with paths such as "photos.zip/cat/1.jpg".
// A WebDataset sample, "1.jpg" with "1.cls", appears in a directory that is named after its class.
#pragma once

#include <cstddef>
#include <optional>
#include <string>
#include <vector>

#include "data/image/image_tree.h"

namespace lockstep::data {

/// `archives` is `root` itself, or the files in the directory `root`. WebDataset shards are merged, by the
/// split in their names; any other of those files stands for a subdirectory. The archives stay open for
/// read_archived_image(). Throws Fault::data if one is no archive, or is damaged.
[[nodiscard]] ImageTree read_archive_tree(const std::string& root, const std::vector<std::string>& archives,
                                          SkippedFiles& left_out);

/// Nothing unless `path` is that of an image in a tree of read_archive_tree(). Thread-safe.
[[nodiscard]] std::optional<std::vector<std::byte>> read_archived_image(const std::string& path);

}  // namespace lockstep::data
