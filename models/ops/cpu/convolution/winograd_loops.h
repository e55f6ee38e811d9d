// Loops of the Winograd convolution F(4 x 4, 3 x 3) (Lavin & Gray, 2016), which computes 16 outputs with 36
// multiplications instead of 144. Images are channels-last. The 6 x 6 input pixels of each 4 x 4 output tile
// are transformed to 36 points, and each point has its own GEMM over the channels.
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

/// A range of consecutive tiles.
struct Range {
  std::int64_t first, count;
};

/// How the stored weight [3, 3, in, out] is read: unchanged, or for the input gradient with the kernel
/// flipped and the channel dimensions swapped.
enum class Taps { forward, back };

/// Writes rows [first, first + count) of the depth dimension of `points` [36, depth, columns]. The depth is
/// `in` for Taps::forward and `out` for Taps::back.
void transform_filter(const float* weight, std::int64_t in, std::int64_t out, Taps taps, const Range& depth,
                      float* points);

/// The epilogue: adds the bias, then multiplies negative values by `slope`.
struct WinogradEpilogue {
  const float* bias = nullptr;
  float slope = 1;
};
/// Scratch size in floats for blocks of `block` tiles.
[[nodiscard]] std::int64_t block_floats(const WinogradTiles& g, std::int64_t block);
/// result = convolution of source, for the tiles of the range, `block` at a time.
void convolve_tiles(const WinogradTiles& g, const Range& range, std::int64_t block, const float* source,
                    const float* points, const WinogradEpilogue& end, float* result, float* scratch);

/// A block of transformed tiles: sources [36, step, in] and gradients [36, step, out], the latter in an
/// internal layout. `zeros` has max(in, out) elements.
struct TransformedTiles {
  float *sources, *gradients;
  std::int64_t step;
  const float* zeros;
};
/// Transforms the tiles of `range` and stores them in `block`, starting at index `place`.
void transform_tiles(const WinogradTiles& g, const Range& range, std::int64_t place, const float* source,
                     const float* gradient, const TransformedTiles& block);
/// sums [in, out] += the products of the first `count` tiles at one point.
void add_point(const WinogradTiles& g, const TransformedTiles& block, std::int64_t count, int point,
               float* sums);
/// weight [3, 3, in, out] (+)= the adjoint filter transform of sums [36, in, out], for rows [first, first +
/// count) of `in`.
void add_filter_gradient(const float* sums, std::int64_t in, std::int64_t out, const Range& rows, bool add,
                         float* weight);

}  // namespace lockstep::models::cpu
