// The geometry of one augmented sample as a value: per spatial axis, a window of the stored sample that is
// resized to the output and possibly flipped. Inputs, masks, fields and boxes all follow the same Transform.
// Positions are continuous: pixel i covers [i, i + 1).
#pragma once

#include <array>
#include <bit>
#include <cstdint>
#include <span>
#include <vector>

#include "data/resample.h"

namespace lockstep::data {

/// Depth, height and width. Images have depth 1, and signals also height 1.
using VolumeSize = std::array<std::int64_t, 3>;

/// Padding in regression targets: a NaN, which losses ignore, whose payload distinguishes it from missing
/// data.
inline constexpr std::uint32_t kPaddedTargetBits = 0x7FC0'9AD0;
[[nodiscard]] inline float padded_target() { return std::bit_cast<float>(kPaddedTargetBits); }

/// What a window sees outside the stored sample.
enum class Border : std::uint8_t { constant, reflect, wrap };

struct Interval {
  double low = 0, high = 0;
  friend bool operator==(const Interval&, const Interval&) = default;
};

struct AxisTransform {
  std::int64_t stored = 1, output = 1;
  std::int64_t start = 0, length = 1;  ///< the window, in stored pixels
  bool flipped = false;
  Border border = Border::constant;
  std::int64_t input_pixel = 1;  ///< in stored pixels; reflection is about the centre of the outermost one

  /// The stored pixel under the centre of an output pixel; -1 for constant padding.
  [[nodiscard]] std::int64_t source(std::int64_t pixel) const;
  /// Where a stored interval, such as one side of a box, appears in the output: nowhere if it is cropped
  /// away, and more than once if the border repeats it. A box becomes the product of its axes' intervals.
  [[nodiscard]] std::vector<Interval> map(Interval interval) const;
};

struct Transform {
  std::array<AxisTransform, 3> axes;  ///< like VolumeSize

  /// The window along height and width.
  [[nodiscard]] Box box() const;
  /// The same transform for a tensor with `factors` times the resolution.
  [[nodiscard]] Transform refined(const VolumeSize& factors) const;

  /// Transforms class labels, by nearest neighbour. `padding` has one value per channel.
  void apply(const std::int32_t* from, std::span<const std::int32_t> padding, std::int32_t* into) const;
  /// Transforms continuous values: height and width are resized with an antialiased bilinear filter.
  void apply(const float* from, std::span<const float> padding, float* into) const;
};

}  // namespace lockstep::data
