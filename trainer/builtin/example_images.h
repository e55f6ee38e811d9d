// Renders a field, image or mask tensor as an image for reports.
#pragma once

#include <span>
#include <utility>

#include "core/shape.h"
#include "trainer/metric/png.h"

namespace lockstep::trainer {

/// Whether the shape is that of an image: [height, width] or [channels, height, width].
[[nodiscard]] bool is_image_shape(const Shape& shape);

/// The smallest and the largest finite value.
[[nodiscard]] std::pair<float, float> range_of(std::span<const float> values);

/// Maps `low` to black and `high` to white, and downsamples by an integer factor to fit the page. Three
/// channels are shown as RGB; otherwise only the first channel is shown.
[[nodiscard]] ReportImage render_image(std::span<const float> values, const Shape& shape, float low,
                                       float high, std::int64_t largest_side = 160);

}  // namespace lockstep::trainer
