// Scalar activation functions, inlined into the loops of rowwise.cpp.
#pragma once

#include <cmath>

#include "models/ops/cpu/element.h"
#include "models/ops/epilogue.h"

namespace lockstep::models::cpu {

inline constexpr float kGeluLinear = 1.59576912F;  ///< 2 sqrt(2 / pi)
inline constexpr float kGeluCubic = 0.044715F * kGeluLinear;
inline constexpr float kLog2E = 1.44269504F;
inline constexpr float kInverseSqrt2 = 0.70710678F;
inline constexpr float kInverseSqrt2Pi = 0.39894228F;

/// An activation's value and derivative. After inlining, an unused one costs nothing.
struct Point {
  float value, slope;
};

/// x (1 + tanh(u)) / 2 = x / (1 + exp(-2u)) with u = sqrt(2 / pi) (x + 0.044715 x^3): fewer operations, and
/// no digits lost where the tanh is near -1.
LOCKSTEP_INLINE Point gelu_tanh(float x) {
  const float square = x * x;
  const float share = 1.0F / (1.0F + fast_exp2(-x * (kGeluLinear * kLog2E + kGeluCubic * kLog2E * square)));
  const float inner = x * (kGeluLinear + 3.0F * kGeluCubic * square);
  return {x * share, share + share * (1.0F - share) * inner};
}

LOCKSTEP_INLINE Point gelu_exact(float x) {
  const float u = x * kInverseSqrt2;
  const float e = fast_exp(-u * u);
  const float erf = fast_erf(u, e);
  return {0.5F * x * (1.0F + erf), 0.5F * (1.0F + erf) + x * kInverseSqrt2Pi * e};
}

/// cap tanh(x / cap), where tanh(|u|) = (1 - e) / (1 + e) with e = exp(-2 |u|). NaN stays NaN.
LOCKSTEP_INLINE Point soft_cap(float x, float cap) {
  const float e = fast_exp2(-2.0F * kLog2E / cap * std::fabs(x));
  const float tanh = std::copysign((1.0F - e) / (1.0F + e), x);
  return {x == x ? cap * tanh : x, 1.0F - tanh * tanh};
}

template <Activation A>
LOCKSTEP_INLINE Point at(float x, float parameter) {
  if constexpr (A == Activation::relu) return {x > 0 ? x : 0, x > 0 ? 1.0F : 0.0F};
  if constexpr (A == Activation::leaky_relu) return {x > 0 ? x : parameter * x, x > 0 ? 1.0F : parameter};
  if constexpr (A == Activation::gelu_tanh) return gelu_tanh(x);
  if constexpr (A == Activation::gelu_exact) return gelu_exact(x);
  if constexpr (A == Activation::squared_relu) return {x < 0 ? 0 : x * x, x < 0 ? 0 : 2 * x};
  if constexpr (A == Activation::soft_cap) return soft_cap(x, parameter);
  return {x, 1.0F};
}

/// The derivative from the tensor saved for backward (see reads_input()). For ReLUs the output gives the same
/// derivative as the input.
template <Activation A>
LOCKSTEP_INLINE float derivative_from_saved(float kept, float parameter) {
  if constexpr (A == Activation::squared_relu) return 2 * std::sqrt(kept);
  if constexpr (A == Activation::soft_cap) return 1.0F - (kept / parameter) * (kept / parameter);
  return at<A>(kept, parameter).slope;
}

}  // namespace lockstep::models::cpu
