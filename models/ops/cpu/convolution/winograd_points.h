// The Winograd F(4 x 4, 3 x 3) transforms between pixels or filter taps and the 36 points, vectorised over
// channels. They are inlined into loops that are compiled per instruction set (core/cpu_dispatch.h).
#pragma once

#include "core/vectors.h"

namespace lockstep::models::cpu {

// One dimension of the four transformations, for the points 0, 1, -1, 2, -2 and infinity.

template <class V>
LOCKSTEP_INLINE void input_transform(const V (&d)[6], V (&to)[6]) {
  const V a = d[4] - 4 * d[2], b = d[3] - 4 * d[1], c = d[4] - d[2], e = 2 * (d[3] - d[1]);
  to[0] = 4 * d[0] - 5 * d[2] + d[4];
  to[1] = a + b;
  to[2] = a - b;
  to[3] = c + e;
  to[4] = c - e;
  to[5] = 4 * d[1] - 5 * d[3] + d[5];
}
template <class V>
LOCKSTEP_INLINE void output_transform(const V (&m)[6], V (&to)[4]) {
  const V s = m[1] + m[2], d = m[1] - m[2], s2 = m[3] + m[4], d2 = m[3] - m[4];
  to[0] = m[0] + s + s2;
  to[1] = d + 2 * d2;
  to[2] = s + 4 * s2;
  to[3] = d + 8 * d2 + m[5];
}
template <class V>
LOCKSTEP_INLINE void output_transform_adjoint(const V (&y)[4], V (&to)[6]) {
  const V s = y[0] + y[2], d = y[1] + y[3], s2 = y[0] + 4 * y[2], d2 = 2 * y[1] + 8 * y[3];
  to[0] = y[0];
  to[1] = s + d;
  to[2] = s - d;
  to[3] = s2 + d2;
  to[4] = s2 - d2;
  to[5] = y[3];
}
template <class V>
LOCKSTEP_INLINE void filter_transform(const V (&g)[3], V (&to)[6]) {
  constexpr float kSixth = 1.0F / 6;
  const V a = -kSixth * (g[0] + g[2]), b = kSixth * g[1];
  const V c = 0.25F * kSixth * g[0] + kSixth * g[2], d = 0.5F * kSixth * g[1];
  to[0] = 0.25F * g[0];
  to[1] = a - b;
  to[2] = a + b;
  to[3] = c + d;
  to[4] = c - d;
  to[5] = g[2];
}
template <class V>
LOCKSTEP_INLINE void filter_transform_adjoint(const V (&u)[6], V (&to)[3]) {
  constexpr float kSixth = 1.0F / 6;
  const V a = kSixth * (u[1] + u[2]), b = kSixth * (u[3] + u[4]);
  to[0] = 0.25F * (u[0] + b) - a;
  to[1] = kSixth * (u[2] - u[1]) + 0.5F * kSixth * (u[3] - u[4]);
  to[2] = b - a + u[5];
}

/// Applies a 1-D transform to the columns and rows of a square of vectors. Reads with `load(y, x, to)` and
/// writes with `store(y, x, from)`.
template <class V, int kFrom, int kTo, class Turn, class Load, class Store>
LOCKSTEP_INLINE void transform_square(const Turn& turn, const Load& load, const Store& store) {
  V half[kTo][kFrom];
  for (int x = 0; x < kFrom; ++x) {
    V from[kFrom] = {}, to[kTo];
    for (int y = 0; y < kFrom; ++y) load(y, x, from[y]);
    turn(from, to);
    for (int y = 0; y < kTo; ++y) half[y][x] = to[y];
  }
  for (int y = 0; y < kTo; ++y) {
    V to[kTo];
    turn(half[y], to);
    for (int x = 0; x < kTo; ++x) store(y, x, to[x]);
  }
}

}  // namespace lockstep::models::cpu
