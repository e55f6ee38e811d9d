// Products of f32 matrices that are too small for a library call: tiles of 6 rows and 2 vectors stay in
// registers. Every sum runs up the depth, so its bits do not depend on how wide vectors are. For loops that
// run by on_vectors(), in files compiled with -ffp-contract=fast: a product and a sum are then one
// instruction.
#pragma once

#include <algorithm>
#include <cstdint>

#include "core/vectors.h"

namespace lockstep {

/// The left matrix of a product: element (r, i) lies at r * row + i * step.
struct Left {
  const float* data;
  std::int64_t row, step;
  [[nodiscard]] LOCKSTEP_INLINE Left rows_from(std::int64_t r) const { return {data + r * row, row, step}; }
};
/// Rows `row` apart.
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
      for (std::int64_t j = 0; j < kVectors; ++j) sums[r][j] = at<kLanes>(c.data + r * c.row + j * kLanes);
  for (std::int64_t i = 0; i < depth; ++i) {
    V right[kVectors];
    for (std::int64_t j = 0; j < kVectors; ++j) right[j] = at<kLanes>(b.data + i * b.row + j * kLanes);
    for (std::int64_t r = 0; r < kRows; ++r) {
      const float left = a.data[r * a.row + i * a.step];
      for (std::int64_t j = 0; j < kVectors; ++j) sums[r][j] += left * right[j];
    }
  }
  for (std::int64_t r = 0; r < kRows; ++r)
    for (std::int64_t j = 0; j < kVectors; ++j) at<kLanes>(c.data + r * c.row + j * kLanes) = sums[r][j];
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

/// The right matrix of a product is kept in strips of two vectors, each in one piece: rows of a wide one
/// would fall into few lines of the first cache.
template <int kLanes>
inline constexpr std::int64_t kStripWidth = std::int64_t{2} * kLanes;
template <int kLanes>
LOCKSTEP_INLINE std::int64_t strip_width(std::int64_t first, std::int64_t columns) {
  return std::min(kStripWidth<kLanes>, columns - first);
}
/// Where the vector of column j lies in a row, in strips with room for `kept` rows.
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
/// Of that the strip of c that begins at column j. b is kept in strips with room for `kept` rows.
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
template <int kLanes, bool kAdd>
LOCKSTEP_INLINE void multiply_all(const Left& a, const float* b, std::int64_t kept, float* c,
                                  const Extents& size) {
  for (std::int64_t j = 0; j < size.columns; j += kStripWidth<kLanes>)
    multiply_at<kLanes, kAdd>(j, a, b, kept, c, size);
}

}  // namespace lockstep
