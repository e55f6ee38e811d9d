// Small pieces of the host's hot loops.
#pragma once

#include "comm/compress/codes.h"

namespace lockstep::comm {

/// The sum of 16 lanes, in a fixed order.
LOCKSTEP_INLINE float added_lanes(float* lanes) {
  for (int width = 8; width > 0; width /= 2) {
    for (int lane = 0; lane < width; ++lane) lanes[lane] += lanes[lane + width];
  }
  return lanes[0];
}

/// Requests `count` values from memory for later. They need not exist.
LOCKSTEP_INLINE void prefetch(const float* x, std::int64_t count) {
  constexpr std::int64_t kCacheLine = 16;  // values
  for (std::int64_t i = 0; i < count; i += kCacheLine) __builtin_prefetch(x + i, 0, 2);
}

}  // namespace lockstep::comm
