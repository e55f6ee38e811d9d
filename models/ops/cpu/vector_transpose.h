// Transposes a square of floats in vector registers. Use it inside on_vectors() (core/cpu_dispatch.h).
#pragma once

#include <cstdint>
#include <utility>

#include "core/vectors.h"

namespace lockstep::models::cpu {

/// Alternates the lanes of `a` and `b`, from lane kFirst on.
template <int kLanes, int kFirst, class V, int... kLane>
LOCKSTEP_INLINE void interleave_lanes(const V& a, const V& b, V& to,
                                      std::integer_sequence<int, kLane...> /*lanes*/) {
#ifdef __clang__
  to = __builtin_shufflevector(a, b, (kFirst + kLane / 2 + kLane % 2 * kLanes)...);
#else
  to = __builtin_shuffle(a, b, typename Wide<kLanes>::Whole{(kFirst + kLane / 2 + kLane % 2 * kLanes)...});
#endif
}

/// to[j * to_row + i] = from[i * from_row + j] for i, j < kLanes.
template <int kLanes>
LOCKSTEP_INLINE void transpose_square(const float* from, std::int64_t from_row, float* to,
                                      std::int64_t to_row) {
  constexpr std::make_integer_sequence<int, kLanes> kAll;
  typename Wide<kLanes>::Value rows[kLanes], mixed[kLanes];
  for (std::int64_t i = 0; i < kLanes; ++i) rows[i] = at<kLanes>(from + i * from_row).value;
  for (int round = 1; round < kLanes; round *= 2) {
    for (std::int64_t i = 0; i < kLanes / 2; ++i) {
      interleave_lanes<kLanes, 0>(rows[i], rows[i + kLanes / 2], mixed[2 * i], kAll);
      interleave_lanes<kLanes, kLanes / 2>(rows[i], rows[i + kLanes / 2], mixed[2 * i + 1], kAll);
    }
    for (std::int64_t i = 0; i < kLanes; ++i) rows[i] = mixed[i];
  }
  for (std::int64_t i = 0; i < kLanes; ++i) at<kLanes>(to + i * to_row).value = rows[i];
}

}  // namespace lockstep::models::cpu
