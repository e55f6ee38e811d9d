#include "data/annotations/original_boxes.h"

#include <algorithm>

#include "core/error.h"
#include "data/annotations/annotations.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {
namespace {

void read_original_images(const Hdf5File& file, const std::string& group, std::int64_t classes,
                          std::span<OriginalImage> images) {
  const auto image = [&](std::int64_t sample) -> OriginalImage& {
    return images[static_cast<std::size_t>(sample)];
  };
  for (const auto member : {&OriginalImage::id, &OriginalImage::file}) {
    const Hdf5Array texts = file.dataset(group + (member == &OriginalImage::id ? "/id" : "/file"));
    each_original_row<std::uint8_t>(texts, std::ssize(images), [&](std::int64_t sample, auto bytes) {
      (image(sample).*member).assign(bytes.begin(), std::ranges::find(bytes, 0));
    });
  }
  each_marked_box(
      file.dataset(group + "/boxes"), std::ssize(images), classes,
      [&](std::int64_t sample, const LabelledBox& box, float mark) {
        (mark == 0 ? image(sample).boxes : list_of_mark(image(sample).ignored, mark)).push_back(box);
      });
}

}  // namespace

std::optional<OriginalBoxes> read_original_boxes(const Dataset& set) {
  const std::string group = set.fact(kOriginalGroup);
  const auto parts = split_at(group, "/");  // "/train/original"
  if (parts.size() != 3) return {};
  OriginalBoxes original{.images = std::vector<OriginalImage>(static_cast<std::size_t>(set.size())),
                         .class_of_category = {}};
  for (const FileRange& range : set.files()) {
    const Hdf5File file = Hdf5File::open(range.path);
    if (!file.has_group(group)) return {};
    read_original_images(
        file, group, set.classes(),
        std::span(original.images)
            .subspan(static_cast<std::size_t>(range.first), static_cast<std::size_t>(range.count)));
  }
  const std::string ids = set.fact(kCategoryIdsFact + std::string(parts[1]));
  for (const std::string_view line : split_at(ids, "\n")) {
    if (line.empty()) continue;
    const std::size_t space = line.find(' ');
    const double label = annotation_number(line.substr(0, space)).value_or(-1);
    if (space == std::string_view::npos || label < 0 || label >= static_cast<double>(set.classes()))
      throw malformed_originals("'" + set.files().front().path + "'");
    original.class_of_category.emplace(line.substr(space + 1), static_cast<std::int32_t>(label));
  }
  return original;
}

}  // namespace lockstep::data
