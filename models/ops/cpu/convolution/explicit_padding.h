// A workaround for oneDNN 2.6 and 3.13, whose AVX-512 kernels compute wrong weight gradients for some small
// padded inputs. Such inputs are copied into a border of zeros, and oneDNN sees a convolution without
// padding.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstring>

#include "models/ops/cpu/convolution/convolution_plan.h"
#include "models/ops/spatial.h"

namespace lockstep::models::cpu {

/// Volumes with an axis shorter than the window plus the stride, and strided bf16 images of one column.
[[nodiscard]] inline bool needs_explicit_padding(const ConvolutionGeometry& g, Dtype compute) {
  const PerAxis extents = spatial_extents(g.source);
  if (std::ranges::max(g.padding) == 0) return false;
  if (extents.size() == 2) return compute == Dtype::bf16 && extents[1] == 1 && g.stride[1] > 1;
  for (std::size_t axis = 0; axis < extents.size(); ++axis)
    if (extents[axis] <= (g.kernel[axis] - 1) * g.dilation[axis] + g.stride[axis]) return true;
  return false;
}

/// For batches with channels last.
class ExplicitPadding {
 public:
  /// `low` and `high`: the zeros before and after each spatial axis.
  ExplicitPadding(const Shape& batch, Dtype dtype, const PerAxis& low, const PerAxis& high)
      : inner_(volume_extents(batch)),
        low_(inner_.size() - low.size(), 0),
        pixel_bytes_(static_cast<std::size_t>(batch[1]) * size_of(dtype)) {
    low_.insert(low_.end(), low.begin(), low.end());
    PerAxis extents = spatial_extents(batch);
    for (std::size_t axis = 0; axis < extents.size(); ++axis) extents[axis] += low[axis] + high[axis];
    shape_ = spatial_shape(batch[0], batch[1], extents);
    outer_ = volume_extents(shape_);
  }

  [[nodiscard]] const Shape& shape() const noexcept { return shape_; }
  [[nodiscard]] std::size_t bytes() const { return bytes_of(shape_.count() / shape_[1]); }

  /// `padded` has bytes() bytes.
  void copy(const std::byte* batch, std::byte* padded) const {
    std::memset(padded, 0, bytes());
    for (std::int64_t sample = 0; sample < shape_[0]; ++sample)
      for (std::int64_t plane = low_[0]; plane < low_[0] + inner_[0]; ++plane)
        for (std::int64_t row = low_[1]; row < low_[1] + inner_[1]; ++row) {
          const std::int64_t first = ((sample * outer_[0] + plane) * outer_[1] + row) * outer_[2] + low_[2];
          std::memcpy(padded + bytes_of(first), batch, bytes_of(inner_[2]));
          batch += bytes_of(inner_[2]);
        }
  }

 private:
  [[nodiscard]] std::size_t bytes_of(std::int64_t pixels) const {
    return static_cast<std::size_t>(pixels) * pixel_bytes_;
  }

  PerAxis inner_, outer_, low_;  ///< depth, height and width
  std::size_t pixel_bytes_;
  Shape shape_;
};

}  // namespace lockstep::models::cpu
