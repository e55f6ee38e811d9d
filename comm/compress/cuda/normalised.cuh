// The normalised format (comm/compress/patterns/normalised.h) for one block and its 16 threads, as in
// rotation.cuh. All threads of a warp must call these functions together. NVRTC also compiles this file.
#pragma once

#include "comm/compress/cuda/rotation.cuh"

namespace lockstep::comm::gpu {

using Column = float[kRows];           // a thread's values of a block
using Squares = std::uint16_t[kRows];  // their running mean squares

__device__ __forceinline__ int own_column() { return static_cast<int>(threadIdx.x) % kColumns; }

/// Null `block`: all units are 1.
__device__ __forceinline__ void load_squares(const std::uint16_t* block, Squares& squares) {
#pragma unroll
  for (int row = 0; row < kRows; ++row)
    squares[row] = block == nullptr ? std::uint16_t{kUnitScale} : block[row * kColumns + own_column()];
}

/// Encodes x, and returns the scale, which undoes the codes' shrinkage. Null `words`: it stores nothing.
/// Word w of a column is at w * kColumns + column. A block with a surprise stays plain: the rotation would
/// put noise on a new zero, and a value without a unit would decode to 0.
__device__ __forceinline__ std::uint16_t encode_column(const Column& x, const Squares& squares, int bits,
                                                       std::uint16_t* words) {
  const float extent = largest(x), factor = shrinking(extent);
  Column y;
  BlockSums sums{};
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    const float unit = unit_of(squares[row]), value = x[row] * factor;
    const float surprise = (unit > 0) == (value == 0) ? 1 : 0;
    y[row] = value / (unit > 0 ? unit : 1);
    sums = {sums.values + value * value, sums.units + unit * unit, sums.quotients + y[row] * y[row],
            sums.surprises + surprise};
  }
  sums = {added_columns(sums.values), added_columns(sums.units), added_columns(sums.quotients),
          added_columns(sums.surprises)};
  rotate(y, own_column());  // also if it does not fit, because the other block of the warp may
  const bool fits = bits != kFillBits && sums.fit();
  const std::uint16_t plain = plain_scale(extent, bits);
  const float inverse = fits ? sums.levels_per_unit(bits) : inverse_of(scale_value(plain));
  float product = 0;
  int word = 0;
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    const auto index = static_cast<std::uint32_t>(row * kColumns + own_column());
    const std::int32_t level =
        fits ? level_of(y[row] * inverse, bits) : plain_level(x[row] * inverse, index, bits);
    product += y[row] * static_cast<float>(odd_code(level, bits));
    word |= level << (row * bits & 15);
    if (((row + 1) * bits & 15) != 0) continue;
    if (words != nullptr) words[(row * bits & ~15) + own_column()] = static_cast<std::uint16_t>(word);
    word = 0;
  }
  product = added_columns(product);
  return fits ? sums.scale(extent, product) : static_cast<std::uint16_t>(plain | kPlainBlock);
}

/// x = or += the decoded block.
__device__ __forceinline__ void decode_column(const std::uint16_t* words, std::uint16_t scale, int bits,
                                              const Squares& squares, bool adds, Column& x) {
  const bool is_plain = (scale & kPlainBlock) != 0;
  Column codes, plain;
  int word = 0;
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    word = (row * bits & 15) == 0 ? words[row * bits + own_column()] : word >> bits;
    codes[row] = static_cast<float>(odd_code(word & ((1 << bits) - 1), bits));
    plain[row] = plain_code(word & ((1 << bits) - 1), bits);
  }
  rotate_back(codes, own_column());
#pragma unroll
  for (int row = 0; row < kRows; ++row) {
    const float code = is_plain ? plain[row] : codes[row] + kNudge;
    const float value = code * scale_value(scale & ~kPlainBlock) * (is_plain ? 1 : unit_of(squares[row]));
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
