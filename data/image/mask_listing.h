// Pairs the images in one directory with the segmentation masks in another, by file name.
#pragma once

#include <string>

#include "data/image/image_listing.h"

namespace lockstep::data {

struct MaskFolders {
  std::string images, masks;
  bool skip_unmasked = false;
};

/// The splits of the images, each with its mask. Names match without their extensions, and all masks may add
/// one suffix, such as "_mask". Directories must match too if a name occurs twice. Throws Fault::data,
/// listing the images, if some have no mask and may not be skipped.
[[nodiscard]] ImageListing list_masked_images(const MaskFolders& folders);

}  // namespace lockstep::data
