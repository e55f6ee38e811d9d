// Bounding boxes follow the Transform of their image. A box that crosses the seam of a periodic axis becomes
// two, and two that meet at the stored seam become one. Reflection padding adds mirrored copies.
#pragma once

#include <span>
#include <vector>

#include "data/boxes.h"
#include "data/loader/transform.h"

namespace lockstep::data {

/// The boxes in the output of `transform`. A piece that shows less than `least_visible` of the area of its
/// box is dropped.
[[nodiscard]] std::vector<LabelledBox> move_boxes(std::span<const LabelledBox> boxes,
                                                  const Transform& transform, double least_visible);

}  // namespace lockstep::data
