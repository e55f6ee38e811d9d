// The bounding boxes of a set of images, in one form for every annotation format.
#pragma once

#include <compare>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "data/resample.h"

namespace lockstep::data {

/// The corners are in the units of the annotation file.
struct AnnotatedBox {
  double xmin = 0, ymin = 0, xmax = 0, ymax = 0;
  std::int32_t category = 0;
  bool crowd = false;      ///< a region with many objects: COCO's iscrowd
  bool difficult = false;  ///< Pascal VOC's flag

  friend auto operator<=>(const AnnotatedBox&, const AnnotatedBox&) = default;
};

struct AnnotatedImage {
  std::string name;                       ///< as the annotations refer to it
  std::optional<std::size_t> image = {};  ///< in the ImageIndex; none if the file is missing
  std::string id = {};                    ///< COCO's image_id
  std::string split = {};                 ///< if the annotations state one
  PlaneSize stated = {};                  ///< the image size according to the annotations; 0: unknown
  std::vector<AnnotatedBox> boxes = {};
  std::vector<AnnotatedBox> untrained = {};  ///< difficult boxes that only evaluation uses
};

struct Category {
  std::string id;    ///< how boxes refer to it; also the sort key of the classes
  std::string name;  ///< empty if the annotations have none
};

/// The contents of one file, or of all files of a format that has one per image.
class Annotations {
 public:
  std::string path;  ///< empty for a file per image
  std::vector<AnnotatedImage> images;
  std::vector<Category> categories;
  std::vector<std::string> notes;

  /// The index of a category, which is added if it is new. Throws Fault::data if there are too many.
  std::int32_t category(const std::string& id);
  /// Throws Fault::data, naming `origin`, if the image or the set has too many boxes.
  void add_box(AnnotatedImage& image, const AnnotatedBox& box, const std::string& origin);

 private:
  std::unordered_map<std::string, std::int32_t> category_of_id_;
  std::size_t boxes_ = 0;
};

/// The class of boxes for which the annotations state none.
inline constexpr const char* kUnnamedClass = "object";
/// LVIS has 1,203 classes and V3Det 13,204.
inline constexpr std::int64_t kMostAnnotatedClasses = 100'000;
/// Open Images has 15 million boxes. The limit bounds the memory that a compressed file can claim.
inline constexpr std::size_t kMostAnnotations = 50'000'000;
/// For the files of one image, and for class names.
inline constexpr std::size_t kMostAnnotationBytes = 16U << 20;

/// Coordinates up to this may be fractions of the image size, since boxes can extend beyond the image.
inline constexpr double kLargestFraction = 1.5;

/// Whether the box exceeds an image of this size by at most `slack`.
[[nodiscard]] bool fits_in(const AnnotatedBox& box, PlaneSize size, double slack);
/// A number with a decimal point or comma that is finite as a float.
[[nodiscard]] std::optional<double> annotation_number(std::string_view text);
/// An image size from two numbers; 0 x 0 unless both are plausible.
[[nodiscard]] PlaneSize stated_size(std::optional<double> height, std::optional<double> width);
/// Replaces each run of white space, including no-break spaces, by one space, and strips it at the ends.
[[nodiscard]] std::string single_spaced(std::string_view text);
/// A whole text file, without its byte-order mark. Throws Fault::data like TextFile, and above `most_bytes`.
[[nodiscard]] std::string read_annotation_text(const std::string& path,
                                               std::size_t most_bytes = kMostAnnotationBytes);
/// The parts of `text` between any of `separators`, including empty ones.
[[nodiscard]] std::vector<std::string_view> split_at(std::string_view text, std::string_view separators);
/// ".json" for "A.JSON.gz".
[[nodiscard]] std::string annotation_extension(const std::string& path);

}  // namespace lockstep::data
