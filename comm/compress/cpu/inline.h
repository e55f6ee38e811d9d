// Small pieces of the host's hot loops.
#pragma once

#include "comm/compress/codes.h"

namespace lockstep::comm {

/// The sum of 16 lanes, in a fixed order.
LOCKSTEP_INLINE float added_lanes(float* lanes) {
  for (int lane = 0; lane < 8; ++lane) lanes[lane] += lanes[lane + 8];
  for (int lane = 0; lane < 4; ++lane) lanes[lane] += lanes[lane + 4];
  return (lanes[0] + lanes[2]) + (lanes[1] + lanes[3]);
}

/// The largest magnitude of 256 values, which is NaN if a value is.
LOCKSTEP_INLINE float largest_in_block(const float* x) {
  std::uint32_t most = 0;
#pragma GCC unroll 8
  for (int i = 0; i < 256; ++i) most = std::max(most, magnitude_bits(x[i]));
  return std::bit_cast<float>(most);
}

/// Requests `count` values from memory for later. They need not exist.
template <class T>
LOCKSTEP_INLINE void prefetch(const T* x, std::int64_t count) {
  constexpr std::int64_t kCacheLine = 64 / sizeof(T);  // values
  for (std::int64_t i = 0; i < count; i += kCacheLine) __builtin_prefetch(x + i, 0, 2);
}

}  // namespace lockstep::comm
