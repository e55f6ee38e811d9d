// Finds the annotations of a directory of images, and assigns the annotated images to splits and their boxes
// to classes. Classes are matched by name between annotation files.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/annotations/annotations.h"
#include "data/image/image_listing.h"

namespace lockstep::data {

struct BoxListing {
  /// The label of an image is the rarest class among its boxes, or -1, so that a sampled test split has all.
  ImageListing listing;
  /// By ListedImage::annotation. The categories are classes, and the names are paths below the input
  /// directory.
  std::vector<AnnotatedImage> images;
  bool relative = false;  ///< the coordinates are fractions of the image size; otherwise maxima are exclusive
  /// By split, the class of each category id in its annotations. Empty if they have no ids.
  std::map<std::string, std::map<std::string, std::int32_t>> category_ids;
  std::string origin;      ///< "20 images have YOLO annotations"
  bool yolo_tree = false;  ///< YOLO files in a directory "labels", which only detection sets have
};

/// `settings` are those of the image importer. Nothing if there are no boxes; `notes` then reports files that
/// look like annotations of another format. Throws Fault::data for malformed annotations.
[[nodiscard]] std::optional<BoxListing> list_boxes(const Options& settings, std::vector<std::string>& notes);

}  // namespace lockstep::data
