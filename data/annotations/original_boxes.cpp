#include "data/annotations/original_boxes.h"

#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/annotations/annotations.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {
namespace {

Error malformed_originals(const std::string& where) {
  return {Fault::data, fmt::format("the original annotations in {} do not fit the dataset", where),
          "import the images again"};
}

/// Calls visit(sample, values) for each row of a dataset with one row per image.
template <class T, class Visit>
void each_original_row(const Hdf5Array& array, std::int64_t samples, const Visit& visit) {
  constexpr std::int64_t kMostValues = 1 << 20;
  const Shape& shape = array.storage().shape;
  if (shape.rank() < 2 || shape[0] != samples || shape.count() > samples * kMostValues)
    throw malformed_originals(array.where());
  const std::int64_t each = samples > 0 ? shape.count() / samples : 0;
  const std::int64_t block = kMostValues / std::max<std::int64_t>(1, each);
  for (std::int64_t first = 0; first < samples; first += block) {
    const std::int64_t count = std::min(block, samples - first);
    std::vector<T> values(static_cast<std::size_t>(count * each));
    array.read_rows(first, count, flat(std::span(values)));
    for (std::int64_t i = 0; i < count; ++i)
      visit(first + i, std::span<const T>(values).subspan(static_cast<std::size_t>(i * each),
                                                          static_cast<std::size_t>(each)));
  }
}

/// Returns the list of `ignored` to which a box with this mark belongs.
std::vector<LabelledBox>& list_of_mark(IgnoredBoxes& ignored, float mark) {
  return mark == kDifficultMark ? ignored.difficult : ignored.crowds;
}

/// Calls visit(sample, box, mark) for each box.
template <class Visit>
void each_marked_box(const Hdf5Array& boxes, std::int64_t samples, std::int64_t classes, const Visit& visit) {
  each_original_row<float>(boxes, samples, [&](std::int64_t sample, std::span<const float> row) {
    for (; std::ssize(row) >= kOriginalBoxColumns && row[4] != -1; row = row.subspan(kOriginalBoxColumns)) {
      if (!(row[4] >= 0 && row[4] < static_cast<float>(classes))) throw malformed_originals(boxes.where());
      visit(sample, LabelledBox{row[0], row[1], row[2], row[3], static_cast<std::int32_t>(row[4])}, row[5]);
    }
  });
}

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

std::vector<IgnoredBoxes> read_ignored_boxes(const Dataset& set) {
  const std::string group = set.fact(kOriginalGroup), path = group + "/" + kIgnoredBoxes;
  std::vector<IgnoredBoxes> all;
  if (!group.starts_with('/')) return all;
  for (const FileRange& range : set.files()) {
    const Hdf5File file = Hdf5File::open(range.path);
    if (!file.has_group(group) || !file.has_dataset(path)) continue;
    all.resize(static_cast<std::size_t>(set.size()));
    each_marked_box(file.dataset(path), range.count, set.classes(),
                    [&](std::int64_t sample, const LabelledBox& box, float mark) {
                      list_of_mark(all[static_cast<std::size_t>(range.first + sample)], mark).push_back(box);
                    });
  }
  return all;
}

}  // namespace lockstep::data
