// Bounding boxes as the target of a sample: f32 [rows, 5], each row ymin, xmin, ymax, xmax, class. Positions
// are continuous: pixel i covers [i, i + 1), so maxima are exclusive. Classes count from 0. Unused rows are
// -1, and every element of an unlabelled sample is NaN.
#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "data/resample.h"

namespace lockstep::data {

inline constexpr std::int64_t kBoxColumns = 5;

struct LabelledBox {
  float ymin = 0, xmin = 0, ymax = 0, xmax = 0;
  std::int32_t label = 0;

  [[nodiscard]] double area() const;
  friend bool operator==(const LabelledBox&, const LabelledBox&) = default;
};

/// The annotations of one image that count neither for nor against a detector.
struct IgnoredBoxes {
  std::vector<LabelledBox> crowds = {};     ///< regions with many objects: COCO's iscrowd
  std::vector<LabelledBox> difficult = {};  ///< Pascal VOC's flag
};

/// `boxes` without the difficult ones, which a target may include for training.
[[nodiscard]] std::vector<LabelledBox> counted_boxes(std::vector<LabelledBox> boxes,
                                                     const IgnoredBoxes& ignored);

/// Intersection over union; 0 if the boxes do not overlap.
[[nodiscard]] double box_iou(const LabelledBox& one, const LabelledBox& other);

/// The part of the box inside an image; it has no area if there is none.
[[nodiscard]] LabelledBox clipped_box(const LabelledBox& box, PlaneSize image);

/// Maps a box from an image of size `image` to the larger one in which that image is the rectangle `window`.
[[nodiscard]] LabelledBox box_in_window(const LabelledBox& box, PlaneSize image, const Box& window);

/// The inverse, clipped to the image.
[[nodiscard]] LabelledBox box_from_window(const LabelledBox& box, PlaneSize image, const Box& window);

/// Whether the target of a sample has labels, which may still be no box at all.
[[nodiscard]] inline bool has_box_labels(std::span<const float> target) {
  return target.empty() || !std::isnan(target.front());
}

/// The used rows of a target; none if it is unlabelled.
[[nodiscard]] std::vector<LabelledBox> boxes_in(std::span<const float> target);

/// Writes the boxes, which must fit, and marks the other rows as unused.
void write_boxes(std::span<const LabelledBox> boxes, std::span<float> target);
void mark_unlabelled(std::span<float> target);

}  // namespace lockstep::data
