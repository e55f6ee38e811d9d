// The spatial axes of images and volumes, and the windows that slide over them. Both are aligned at the last
// axis, so code for three axes also serves fewer: an image is a volume of depth 1.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <numeric>
#include <utility>

#include "core/shape.h"
#include "models/ops/spec.h"

namespace lockstep::models {

inline constexpr std::size_t kVolumeAxes = 3;

/// A batch of images [N, C, H, W] or volumes [N, C, D, H, W].
[[nodiscard]] inline bool is_spatial(const Shape& batch) { return batch.rank() == 4 || batch.rank() == 5; }

[[nodiscard]] inline std::int64_t product_of(const PerAxis& values) {
  return std::accumulate(values.begin(), values.end(), std::int64_t{1}, std::multiplies<>());
}

/// The values of the last `axes` axes; missing ones are `neutral`.
[[nodiscard]] inline PerAxis last_axes(const PerAxis& values, std::size_t axes, std::int64_t neutral) {
  PerAxis aligned(axes, neutral);
  std::copy_n(values.rbegin(), std::min(axes, values.size()), aligned.rbegin());
  return aligned;
}

/// The extents after samples and channels.
[[nodiscard]] inline PerAxis spatial_extents(const Shape& batch) {
  return {batch.extents().begin() + std::min(batch.rank(), 2), batch.extents().end()};
}
/// The same as (depth, height, width).
[[nodiscard]] inline PerAxis volume_extents(const Shape& batch) {
  return last_axes(spatial_extents(batch), kVolumeAxes, 1);
}
/// Pixels or voxels per sample.
[[nodiscard]] inline std::int64_t pixels_of(const Shape& batch) { return product_of(spatial_extents(batch)); }

/// [first, second, extents...]: a batch, or the weight of a convolution.
[[nodiscard]] inline Shape spatial_shape(std::int64_t first, std::int64_t second, PerAxis extents) {
  extents.insert(extents.begin(), {first, second});
  return Shape(std::move(extents));
}

/// The window of a convolution or pooling, with equally many values in each list.
struct Sliding {
  PerAxis kernel, stride, padding, dilation;
};
template <class Op>
[[nodiscard]] Sliding sliding_of(const Op& op, std::size_t axes = kVolumeAxes) {
  Sliding window{last_axes(op.kernel, axes, 1), last_axes(op.stride, axes, 1), last_axes(op.padding, axes, 0),
                 PerAxis(axes, 1)};
  if constexpr (requires { op.dilation; }) window.dilation = last_axes(op.dilation, axes, 1);
  return window;
}

}  // namespace lockstep::models
