// The normalised format (comm/compress/patterns/normalised.h) for one block and its 16 threads, as in
// rotation.cuh. All threads of a warp must call these functions together. NVRTC also compiles this file.
#pragma once

#include "comm/compress/cuda/rotation.cuh"

namespace lockstep::comm::gpu {

using Column = float[kRows];           // a thread's values of a block
using Squares = std::uint16_t[kRows];  // their running mean squares

__device__ __forceinline__ int own_column() { return static_cast<int>(threadIdx.x) % kColumns; }

__device__ __forceinline__ void load_squares(const std::uint16_t* block, Squares& squares) {
#pragma unroll
  for (int row = 0; row < kRows; ++row) squares[row] = block[row * kColumns + own_column()];
}

/// Encodes x, which it overwrites, and returns the scale. Null `words`: it stores nothing.
__device__ __forceinline__ std::uint16_t encode_column(Column& x, const Squares& squares, int bits,
                                                       std::uint16_t* words) {
  const float extent = largest(x), factor = shrinking(extent);
  Column quotients;
  BlockSums sums{};
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    const float unit = unit_of(squares[row]);
    x[row] *= factor;
    quotients[row] = x[row] / unit;
    sums = {sums.values + x[row] * x[row], sums.units + unit * unit,
            sums.quotients + quotients[row] * quotients[row]};
  }
  sums = {added_columns(sums.values), added_columns(sums.units), added_columns(sums.quotients)};
#pragma unroll
  for (int row = 0; row < kRows; ++row) x[row] = sums.fit(bits) ? quotients[row] : x[row];
  rotate(x, own_column());
  const float inverse = sums.levels_per_unit(bits);
  float product = 0;
  int word = 0;
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    const std::int32_t level = level_of(x[row] * inverse, bits);
    product += x[row] * static_cast<float>(odd_code(level, bits));
    word |= level << (row * bits & 15);
    if (((row + 1) * bits & 15) != 0) continue;
    if (words != nullptr) words[(row * bits & ~15) + own_column()] = static_cast<std::uint16_t>(word);
    word = 0;
  }
  return sums.scale(extent, added_columns(product), bits);
}

/// x = or += the decoded block.
__device__ __forceinline__ void decode_column(const std::uint16_t* words, std::uint16_t scale, int bits,
                                              const Squares& squares, bool adds, Column& x) {
  Column codes;
  int word = 0;
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    word = (row * bits & 15) == 0 ? words[row * bits + own_column()] : word >> bits;
    codes[row] = static_cast<float>(odd_code(word & ((1 << bits) - 1), bits));
  }
  rotate_back(codes, own_column());
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    const float unit = (scale & kPlainBlock) != 0 ? 1 : unit_of(squares[row]);
    const float value =
        (codes[row] + 0.0f) * scale_value(scale & ~kPlainBlock) * unit;  // integers have no -0
    x[row] = adds ? x[row] + value : value;
  }
}

/// Stores the mean squares after the sums x. Null `block`: it stores nothing.
__device__ __forceinline__ void update_column(const Column& x, const Squares& squares, std::int32_t age,
                                              std::uint16_t* block) {
  const float factor = shrinking(largest(x));
  if (factor == 0 || block == nullptr) return;
#pragma unroll
  for (int row = 0; row < kRows; ++row)
    block[row * kColumns + own_column()] = next_square(squares[row], x[row] * factor, age);
}

}  // namespace lockstep::comm::gpu
