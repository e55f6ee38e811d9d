// The rows of the subgroup "original", in which an imported detection set keeps its annotations.
#pragma once

#include <algorithm>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "core/error.h"
#include "data/boxes.h"
#include "data/dataset.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

/// The subgroup. Its datasets are boxes f32 [rows, 6] (those of data/boxes.h, then 0 or a mark),
/// size i32 [2] (height and width), and file and id u8 [bytes] (text, padded with zeros).
inline constexpr const char* kOriginalGroup = "original";
inline constexpr std::int64_t kOriginalBoxColumns = 6;
inline constexpr float kCrowdMark = 1, kDifficultMark = 2;
/// An optional dataset of the subgroup: the marked boxes again, in stored pixels.
inline constexpr const char* kIgnoredBoxes = "ignored";

[[nodiscard]] Error malformed_originals(const std::string& where);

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

/// Returns the list of `ignored` to which a box with this mark belongs.
[[nodiscard]] std::vector<LabelledBox>& list_of_mark(IgnoredBoxes& ignored, float mark);

/// By sample, in stored pixels; empty if no file has any. Throws Fault::data if they are malformed.
[[nodiscard]] std::vector<IgnoredBoxes> read_ignored_boxes(const Dataset& set);

}  // namespace lockstep::data
