// Moves tiles between channels-last images and panels, with one row per tile. The panels of an image's phases
// follow each other. Winograd's algorithm transforms the pixels; the direct one copies them.
#pragma once

#include "models/ops/cpu/convolution/panels.h"
#include "models/ops/cpu/convolution/tiling.h"

namespace lockstep::models::cpu {

/// The panels of all phases of an image.
[[nodiscard]] inline std::int64_t panels_of(const TiledImage& image) {
  return std::ssize(image.phases) * panels_in(image.channels);
}

/// The pixels of these tiles if they are contiguous, as in a 1 x 1 convolution; otherwise nothing. `tiles`
/// may extend beyond the last one.
[[nodiscard]] inline std::span<const float> contiguous_pixels(const Tiling& tiling, const TiledImage& image,
                                                              const float* data, const Range& tiles) {
  const std::int64_t pixels = tiling.images * image.size.z * image.size.y * image.size.x;
  if (tiling.taps != 1 || pixels != tiling.count() || tiles.first >= pixels) return {};
  return {data + tiles.first * image.channels,
          static_cast<std::size_t>(std::min(tiles.count, pixels - tiles.first) * image.channels)};
}

struct TileReader {
  const float* image;
  const float* zeros;  ///< one pixel, for the padding
};
void transform_sources(const Tiling& tiling, const Range& tiles, const TileReader& source, const Panels& to);
/// The adjoint of transform_results(), for the weight gradient.
void transform_result_gradients(const Tiling& tiling, const Range& tiles, const TileReader& gradient,
                                const Panels& to);

/// Adds the bias, multiplies negative values by `slope`, and stores the result or adds it.
struct TileWriter {
  float* image = nullptr;
  const float* bias = nullptr;
  float slope = 1;
  bool add = false;
  float* outside = nullptr;  ///< one pixel of scratch, for tiles that cross the edge
};
/// Writes a range of the channels of one phase, which `from` starts with.
void transform_results(const Tiling& tiling, const Range& tiles, const Voxel& phase, const Range& channels,
                       const Panels& from, const TileWriter& result);

}  // namespace lockstep::models::cpu
