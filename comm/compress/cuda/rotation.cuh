// The rotation of comm/compress/cpu/hadamard.h by 16 threads: thread t holds column t of the 16 x 16 square,
// so the transforms of columns need no other thread, and a turn of a row is one shuffle.
// NVRTC also compiles this file and its includes, with only nvrtc_prelude.h as the standard library.
#pragma once

#include "comm/compress/codes.h"

namespace lockstep::comm::gpu {

inline constexpr int kRows = 16;
inline constexpr int kColumns = 16;
inline constexpr unsigned kWholeWarp = 0xffffffffu;

__device__ __forceinline__ void transform_column(float (&x)[kRows]) {
#pragma unroll
  for (int half = 1; half < kRows; half *= 2) {
#pragma unroll
    for (int pair = 0; pair < kRows / 2; ++pair) {
      const int upper = (pair / half) * 2 * half + pair % half;
      const float a = x[upper], b = x[upper + half];
      x[upper] = a + b;
      x[upper + half] = a - b;
    }
  }
}

/// Row r takes the value `direction` * r columns further on.
__device__ __forceinline__ void turn_rows(float (&x)[kRows], int column, int direction) {
#pragma unroll
  for (int row = 0; row < kRows; ++row)
    x[row] = __shfl_sync(kWholeWarp, x[row], (column + direction * row) & 15, 16);
}

__device__ __forceinline__ void flip_and_shrink(float (&x)[kRows], int column) {
#pragma unroll
  for (int row = 0; row < kRows; ++row)
    x[row] = with_random_sign(x[row], static_cast<std::uint32_t>(row * 16 + column)) * 0.0625f;
}

__device__ __forceinline__ void rotate(float (&x)[kRows], int column) {
  flip_and_shrink(x, column);
  transform_column(x);
  turn_rows(x, column, 1);
  transform_column(x);
}

__device__ __forceinline__ void rotate_back(float (&x)[kRows], int column) {
  transform_column(x);
  turn_rows(x, column, -1);
  transform_column(x);
  flip_and_shrink(x, column);
}

/// The sum over the 16 threads. The host adds lanes l and l + 8, then l + 4, ...; here all threads do.
__device__ __forceinline__ float added_columns(float sum) {
#pragma unroll
  for (int width = kColumns / 2; width > 0; width /= 2)
    sum += __shfl_xor_sync(kWholeWarp, sum, width, kColumns);
  return sum;
}

/// The largest magnitude of a block, which is NaN if a value is.
__device__ __forceinline__ float largest(const float (&x)[kRows]) {
  std::uint32_t most = 0;
#pragma unroll
  for (int row = 0; row < kRows; ++row) most = max(most, magnitude_bits(x[row]));
#pragma unroll
  for (int width = kColumns / 2; width > 0; width /= 2)
    most = max(most, __shfl_xor_sync(kWholeWarp, most, width, kColumns));
  return std::bit_cast<float>(most);
}

}  // namespace lockstep::comm::gpu
