// Decides whether a directory of images is a classification set, a detection set, or both.
#pragma once

#include <optional>

#include "core/config/options.h"
#include "data/annotations/box_listing.h"

namespace lockstep::data {

struct ImageTargets {
  ImageListing listing;
  std::optional<BoxListing> boxes = {};  ///< its own listing is unused
  bool labels = true;                    ///< whether the labels of the images are stored
};

/// `settings` are those of the image importer. Boxes are never left out without a note, unless --task or
/// `--labels names` asks for classes. Throws Fault::data like list_images() and list_boxes().
[[nodiscard]] ImageTargets list_image_targets(const Options& settings);

}  // namespace lockstep::data
