// Chooses the element type in which a set of images is stored. Scientific cameras use a small part of the
// 16-bit range, and scaling such images to 8 bits would leave only a few grey levels.
#pragma once

#include <cstddef>
#include <span>
#include <string>

#include "core/dtype.h"
#include "data/dataset.h"

namespace lockstep::data {

struct ImageDepth {
  Dtype widest = Dtype::u8;  ///< widest type among the files
  Dtype needed = Dtype::u8;  ///< narrowest type that preserves their contrast
};

/// Inspects up to `most` evenly spaced files. Unreadable files are ignored.
[[nodiscard]] ImageDepth survey_depth(std::span<const std::string> paths, std::size_t most);

/// Throws Fault::data if `tensor` of the file `path` and the training data are images on different scales:
/// one is 8-bit, and the other was imported with more bits. `imported` says whether the image importer wrote
/// `path`.
void require_same_depth(const std::string& path, const TensorSpec& tensor, bool imported,
                        const Dataset& trained);

}  // namespace lockstep::data
