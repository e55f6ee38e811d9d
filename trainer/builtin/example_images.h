// Numbers of a field, an image or a mask as a picture for a report.
#pragma once

#include <span>
#include <utility>

#include "core/shape.h"
#include "trainer/files/png.h"

namespace lockstep::trainer {

/// Whether numbers of this shape are one: [height, width] or [channels, height, width].
[[nodiscard]] bool is_picture(const Shape& shape);

/// The smallest and the largest finite value.
[[nodiscard]] std::pair<float, float> range_of(std::span<const float> values);

/// From `low` (black) to `high` (white), made smaller by whole factors until it fits a page. Three channels
/// are colours; of other numbers of channels the first one is shown.
[[nodiscard]] Picture picture_of(std::span<const float> values, const Shape& shape, float low, float high);

}  // namespace lockstep::trainer
