// Images that stay in a device's memory as they are stored, and the views of them that a model is fed: what
// crop, flip and cutout draw (data/loader/augment.h), for devices that cut and normalise themselves.
#pragma once

#include <array>
#include <cstdint>

#include "core/device/memory.h"

namespace lockstep {

/// Output pixel (row, column) is the image's at (top + row, left + column), the last column first where
/// mirrored. Outside the image are its reflection or zeros.
struct ImageView {
  std::int32_t image = 0, top = 0, left = 0, mirrored = 0;
  std::int32_t hole_top = 0, hole_left = 0;  ///< of the blanked square
};

struct StoredImages {
  static constexpr std::int64_t kMostChannels = 4;
  Memory pixels;  ///< u8 [count, channels, height, width]
  std::int64_t channels = 0, height = 0, width = 0;
  /// number = pixel * scale + offset, by channel. Pixels outside are 0 before that, those of a hole 0 after
  /// it.
  std::array<float, kMostChannels> scale{}, offset{};
  bool reflect = false;   ///< outside lies the reflection
  std::int32_t hole = 0;  ///< side of the blanked square; 0: none
};

/// `place` in a row of `size`, mirrored at its ends; at most `size` - 1 beyond them.
[[nodiscard]] constexpr std::int64_t reflected(std::int64_t place, std::int64_t size) noexcept {
  const std::int64_t inside = place < 0 ? -place : place;
  const std::int64_t seen = inside < size ? inside : 2 * (size - 1) - inside;
  return seen < 0 ? 0 : seen;
}

/// The row or column of an image of `size` that is seen at `place`; -1: none, but zeros.
[[nodiscard]] constexpr std::int64_t seen_at(std::int64_t place, std::int64_t size, bool reflect) noexcept {
  if (reflect) return reflected(place, size);
  return place >= 0 && place < size ? place : -1;
}

}  // namespace lockstep
