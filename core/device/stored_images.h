// Raw images cached in device memory, and the augmented views (crop, flip, cutout; see data/loader/augment.h)
// that are fed to a model when the device does the augmentation and normalisation.
#pragma once

#include <array>
#include <cstdint>

#include "core/device/memory.h"

namespace lockstep {

/// Output pixel (row, column) is image pixel (top + row, left + column), with the columns reversed if
/// mirrored. The image is padded by reflection or with zeros.
struct ImageView {
  std::int32_t image = 0, top = 0, left = 0, mirrored = 0;
  std::int32_t hole_top = 0, hole_left = 0;  ///< position of the cutout square
};

struct StoredImages {
  static constexpr std::int64_t kMostChannels = 4;
  Memory pixels;  ///< u8 [count, channels, height, width]
  std::int64_t channels = 0, height = 0, width = 0;
  /// value = pixel * scale + offset, per channel. Zero padding applies before this, cutout after it.
  std::array<float, kMostChannels> scale{}, offset{};
  bool reflect = false;   ///< reflection padding instead of zeros
  std::int32_t hole = 0;  ///< side of the cutout square; 0: none
};

/// Reflects index `place` into [0, size). It may be at most `size` - 1 out of range.
[[nodiscard]] constexpr std::int64_t reflected(std::int64_t place, std::int64_t size) noexcept {
  const std::int64_t inside = place < 0 ? -place : place;
  const std::int64_t seen = inside < size ? inside : 2 * (size - 1) - inside;
  return seen < 0 ? 0 : seen;
}

/// The source row or column for index `place` in an image of `size`; -1 for zero padding.
[[nodiscard]] constexpr std::int64_t seen_at(std::int64_t place, std::int64_t size, bool reflect) noexcept {
  if (reflect) return reflected(place, size);
  return place >= 0 && place < size ? place : -1;
}

}  // namespace lockstep
