// Chooses the element type in which a set of images is stored. Scientific cameras use a small part of the
// 16-bit range, and scaling such images to 8 bits would leave only a few grey levels.
#pragma once

#include <cstddef>
#include <span>
#include <string>

#include "core/dtype.h"

namespace lockstep::data {

struct ImageDepth {
  Dtype widest = Dtype::u8;  ///< among the files
  Dtype needed = Dtype::u8;  ///< to store them without losing their contrast
};

/// Inspects up to `most` evenly spaced files. Unreadable files are ignored.
[[nodiscard]] ImageDepth survey_depth(std::span<const std::string> paths, std::size_t most);

}  // namespace lockstep::data
