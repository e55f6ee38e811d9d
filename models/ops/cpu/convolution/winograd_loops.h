// The loops of convolutions by Winograd's method F(4 x 4, 3 x 3) (Lavin & Gray, 2016): 36 products give 16
// results of a 3 x 3 convolution, which takes 144 otherwise. Images lie channels innermost; each tile of 4 x
// 4 results, and the 6 x 6 pixels it comes from, is spread to 36 points, and at each point channels meet in a
// matrix product of their own.
#pragma once

#include <cstdint>

namespace lockstep::models::cpu {

inline constexpr int kWinogradPoints = 36;

/// A 3 x 3 convolution with stride 1, cut into tiles. Channels are multiples of 8.
struct WinogradTiles {
  std::int64_t images;
  std::int64_t in, out;                ///< channels of source and result
  std::int64_t height, width;          ///< of the source
  std::int64_t out_height, out_width;  ///< of the result
  std::int64_t top, left;              ///< zeros before the source's first row and column

  [[nodiscard]] std::int64_t down() const { return (out_height + 3) / 4; }
  [[nodiscard]] std::int64_t across() const { return (out_width + 3) / 4; }
  [[nodiscard]] std::int64_t count() const { return images * down() * across(); }
};

/// Some tiles in a row.
struct Range {
  std::int64_t first, count;
};

/// How the stored weight [3, 3, in, out] is read: as it is, or for the gradient of the source, with taps and
/// channels turned round.
enum class Taps { forward, back };

/// points [36, depth, columns] of rows [first, first + count) of the depth; forward: depth is `in`, back:
/// `out`.
void transform_filter(const float* weight, std::int64_t in, std::int64_t out, Taps taps, const Range& depth,
                      float* points);

/// What follows: y + bias, then negative numbers times `slope`.
struct WinogradEnd {
  const float* bias = nullptr;
  float slope = 1;
};
/// Floats of scratch for blocks of so many tiles.
[[nodiscard]] std::int64_t block_floats(const WinogradTiles& g, std::int64_t block);
/// result = convolution of source, for the tiles of the range, `block` at a time.
void convolve_tiles(const WinogradTiles& g, const Range& range, std::int64_t block, const float* source,
                    const float* points, const WinogradEnd& end, float* result, float* scratch);

/// A block of tiles at their points: sources [36, step, in] and gradients [36, step, out], these in an order
/// of their own. `zeros`: as many as the most channels.
struct TransformedTiles {
  float *sources, *gradients;
  std::int64_t step;
  const float* zeros;
};
/// Spreads the tiles of the range to where the block has them from `place` on.
void transform_tiles(const WinogradTiles& g, const Range& range, std::int64_t place, const float* source,
                     const float* gradient, const TransformedTiles& block);
/// sums [in, out] += the products of the first `count` tiles at one point.
void add_point(const WinogradTiles& g, const TransformedTiles& block, std::int64_t count, int point,
               float* sums);
/// weight [3, 3, in, out] (+)= what sums [36, in, out] mean for it, for rows [first, first + count) of `in`.
void add_filter_gradient(const float* sums, std::int64_t in, std::int64_t out, const Range& rows, bool add,
                         float* weight);

}  // namespace lockstep::models::cpu
