// GEMM for f32 matrices that are too small for a library call: tiles of 6 rows by 2 vectors stay in
// registers. Accumulation is sequential along the depth, so results are bitwise independent of the vector
// width. Use it inside on_vectors(), in files compiled with -ffp-contract=fast to get fused multiply-adds.
#pragma once

#include <algorithm>
#include <cstdint>

#include "core/vectors.h"

namespace lockstep {

/// The left operand: element (r, i) is at r * row + i * step.
struct Left {
  const float* data;
  std::int64_t row, step;
  [[nodiscard]] LOCKSTEP_INLINE Left rows_from(std::int64_t r) const { return {data + r * row, row, step}; }
};
/// A matrix with row stride `row`.
template <class T>
struct Strip {
  T* data;
  std::int64_t row;
};

/// c [kRows, kVectors vectors] (+)= a b.
template <int kLanes, int kRows, int kVectors, bool kAdd>
LOCKSTEP_INLINE void multiply(const Left& a, const Strip<const float>& b, const Strip<float>& c,
                              std::int64_t depth) {
  using V = typename Wide<kLanes>::Value;
  V sums[kRows][kVectors] = {};
  if constexpr (kAdd)
    for (std::int64_t r = 0; r < kRows; ++r)
      for (std::int64_t j = 0; j < kVectors; ++j)
        sums[r][j] = at<kLanes>(c.data + r * c.row + j * kLanes).value;
  for (std::int64_t i = 0; i < depth; ++i) {
    V right[kVectors];
    for (std::int64_t j = 0; j < kVectors; ++j) right[j] = at<kLanes>(b.data + i * b.row + j * kLanes).value;
    for (std::int64_t r = 0; r < kRows; ++r) {
      const float left = a.data[r * a.row + i * a.step];
      for (std::int64_t j = 0; j < kVectors; ++j) sums[r][j] += left * right[j];
    }
  }
  for (std::int64_t r = 0; r < kRows; ++r)
    for (std::int64_t j = 0; j < kVectors; ++j)
      at<kLanes>(c.data + r * c.row + j * kLanes).value = sums[r][j];
}

/// The same for any number of rows.
template <int kLanes, int kVectors, bool kAdd>
LOCKSTEP_INLINE void multiply_strip(const Left& a, const Strip<const float>& b, const Strip<float>& c,
                                    std::int64_t rows, std::int64_t depth) {
  std::int64_t r = 0;
  const auto from = [&](std::int64_t row) LOCKSTEP_INLINED {
    return Strip<float>{c.data + row * c.row, c.row};
  };
  for (; r + 6 <= rows; r += 6) multiply<kLanes, 6, kVectors, kAdd>(a.rows_from(r), b, from(r), depth);
  for (; r + 2 <= rows; r += 2) multiply<kLanes, 2, kVectors, kAdd>(a.rows_from(r), b, from(r), depth);
  for (; r < rows; ++r) multiply<kLanes, 1, kVectors, kAdd>(a.rows_from(r), b, from(r), depth);
}

/// The right operand is packed in contiguous strips, two vectors wide: the rows of a wide matrix would
/// conflict in the L1 cache.
template <int kLanes>
inline constexpr std::int64_t kStripWidth = std::int64_t{2} * kLanes;
template <int kLanes>
LOCKSTEP_INLINE std::int64_t strip_width(std::int64_t first, std::int64_t columns) {
  return std::min(kStripWidth<kLanes>, columns - first);
}
/// Offset of the vector at (row, column j) in strips allocated for `kept` rows.
template <int kLanes>
LOCKSTEP_INLINE std::int64_t place_in_strips(std::int64_t row, std::int64_t j, std::int64_t columns,
                                             std::int64_t kept) {
  const std::int64_t first = j / kStripWidth<kLanes> * kStripWidth<kLanes>;
  return first * kept + row * strip_width<kLanes>(first, columns) + j - first;
}

/// c [rows, columns] (+)= a b, summed over the depth.
struct Extents {
  std::int64_t rows, depth, columns;
};
/// Computes the strip of c that starts at column j. b is packed in strips allocated for `kept` rows.
template <int kLanes, bool kAdd>
LOCKSTEP_INLINE void multiply_at(std::int64_t j, const Left& a, const float* b, std::int64_t kept, float* c,
                                 const Extents& size) {
  const std::int64_t width = strip_width<kLanes>(j, size.columns);
  const Strip<const float> right{b + j * kept, width};
  if (width == kStripWidth<kLanes>)
    multiply_strip<kLanes, 2, kAdd>(a, right, {c + j, size.columns}, size.rows, size.depth);
  else
    multiply_strip<kLanes, 1, kAdd>(a, right, {c + j, size.columns}, size.rows, size.depth);
}

}  // namespace lockstep
