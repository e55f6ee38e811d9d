#include "trainer/builtin/example_images.h"

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <vector>

namespace lockstep::trainer {

namespace {

/// Pixels that fall together are averaged.
ReportImage plane_picture(std::span<const float> plane, std::int64_t height, std::int64_t width, float low,
                          float high, std::int64_t largest) {
  const std::int64_t factor =
      std::min((std::max(height, width) + largest - 1) / largest, std::min(height, width));
  ReportImage picture{.height = height / factor, .width = width / factor};
  for (std::int64_t row = 0; row < picture.height; ++row)
    for (std::int64_t column = 0; column < picture.width; ++column) {
      float sum = 0;
      for (std::int64_t i = 0; i < factor * factor; ++i)
        sum += plane[static_cast<std::size_t>((row * factor + i / factor) * width + column * factor +
                                              i % factor)];
      const float share = (sum / static_cast<float>(factor * factor) - low) / (high - low);
      picture.pixels.push_back(static_cast<std::uint8_t>(
          std::isfinite(share) ? std::lround(255 * std::clamp(share, 0.0F, 1.0F)) : 0));
    }
  return picture;
}

/// Grey planes side by side become one picture in colours.
ReportImage coloured(const std::vector<ReportImage>& planes) {
  ReportImage all = planes.front();
  all.channels = static_cast<std::int64_t>(planes.size());
  all.pixels.clear();
  for (std::size_t i = 0; i < planes.front().pixels.size(); ++i)
    for (const ReportImage& plane : planes) all.pixels.push_back(plane.pixels[i]);
  return all;
}

}  // namespace

bool is_image_shape(const Shape& shape) {
  return shape.rank() >= 2 && shape.rank() <= 3 && shape[shape.rank() - 1] > 1 && shape[shape.rank() - 2] > 1;
}

std::pair<float, float> range_of(std::span<const float> values) {
  float low = INFINITY, high = -INFINITY;
  for (const float value : values)
    if (std::isfinite(value)) low = std::min(low, value), high = std::max(high, value);
  return {low, high};
}

ReportImage render_image(std::span<const float> values, const Shape& shape, float low, float high,
                         std::int64_t largest_side) {
  const int rank = shape.rank();
  const std::int64_t height = shape[rank - 2], width = shape[rank - 1], plane = height * width;
  const std::int64_t channels = rank == 3 && shape[0] == 3 ? 3 : 1;
  std::vector<ReportImage> planes;
  for (std::int64_t channel = 0; channel < channels; ++channel)
    planes.push_back(plane_picture(
        values.subspan(static_cast<std::size_t>(channel * plane), static_cast<std::size_t>(plane)), height,
        width, low, high, largest_side));
  return coloured(planes);
}

}  // namespace lockstep::trainer
