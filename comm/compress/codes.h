// The code of one value, in formulas that every device compiles, so that payloads have the same bytes on all.
// They must be inlined: only then does a clone of the calling loop compile them for its instruction set
// (core/cpu_dispatch.h). Products and sums are rounded one by one: no fused multiply-add. Constants must not
// be bound to references (std::min of one): on a GPU they have no address.
#pragma once

#include <algorithm>
#include <bit>
#include <cstdint>

#include "core/inline.h"

namespace lockstep::comm {

inline constexpr std::uint32_t kRandomStride = 0x9e3779b9u;

/// What random_bits() makes of the index `place` / kRandomStride: a loop that adds the stride saves a
/// multiplication.
LOCKSTEP_INLINE constexpr std::uint32_t random_bits_at(std::uint32_t key, std::uint32_t place) {
  std::uint32_t x = place ^ key;
  x = (x ^ (x >> 16)) * 0x7feb352du;
  x = (x ^ (x >> 15)) * 0x846ca68bu;
  return x ^ (x >> 16);
}

/// 32 random bits for element `index` of the call that `key` names: a bijection of the index, mixed by the
/// finaliser of Wellons' hash prospector (bias 0.17, two multiplications), so that it vectorises.
LOCKSTEP_INLINE constexpr std::uint32_t random_bits(std::uint32_t key, std::uint32_t index) {
  return random_bits_at(key, index * kRandomStride);
}

/// Uniform in [0, 1) with 24 bits.
LOCKSTEP_INLINE constexpr float random_unit(std::uint32_t key, std::uint32_t index) {
  return static_cast<float>(static_cast<std::int32_t>(random_bits(key, index) >> 8)) * 0x1p-24f;
}

LOCKSTEP_INLINE constexpr std::uint32_t magnitude_bits(float x) {
  return std::bit_cast<std::uint32_t>(x) & 0x7fffffffu;
}
LOCKSTEP_INLINE constexpr bool is_nonfinite(float x) { return magnitude_bits(x) >= 0x7f800000u; }

// ---- scales of blocks: the upper half of a float >= 0

/// Rounded up. With 8 significant bits its product with a small code is exact.
LOCKSTEP_INLINE constexpr std::uint16_t scale_above(float x) {
  return static_cast<std::uint16_t>((std::bit_cast<std::uint32_t>(x) + 0xffffu) >> 16);
}
/// Rounded to nearest.
LOCKSTEP_INLINE constexpr std::uint16_t scale_near(float x) {
  return static_cast<std::uint16_t>((std::bit_cast<std::uint32_t>(x) + 0x8000u) >> 16);
}
LOCKSTEP_INLINE constexpr float scale_value(std::uint16_t bits) {
  return std::bit_cast<float>(static_cast<std::uint32_t>(bits) << 16);
}

inline constexpr float kSmallestScale = 1e-35f;  // below it 1 / scale would overflow: such blocks are zero

/// The scale at which `levels` codes reach `extent`.
LOCKSTEP_INLINE constexpr std::uint16_t scale_for(float extent, std::int32_t levels) {
  const float scale = extent / static_cast<float>(levels);
  return scale < kSmallestScale ? std::uint16_t{0} : scale_above(scale);
}
LOCKSTEP_INLINE constexpr float inverse_of(float scale) { return scale > 0 ? 1.0f / scale : 0.0f; }

// ---- integers

/// The nearest integer: adding 1.5 * 2^23 leaves it in the low bits.
LOCKSTEP_INLINE constexpr std::int32_t nearest_code(float scaled) {
  return std::bit_cast<std::int32_t>(scaled + 12582912.0f) - 0x4b400000;
}
/// floor(scaled + unit): positive before it is cut off to an integer, so cutting is flooring.
LOCKSTEP_INLINE constexpr std::int32_t random_code(float scaled, float unit, std::int32_t levels) {
  const std::int32_t code = static_cast<std::int32_t>(scaled + unit + 256.0f) - 256;
  return std::min(levels, std::max(-levels, code));
}
/// The field of a shared grid, code + levels in [0, most]: rounded to nearest (offset 0.5) or at random; the
/// sum is positive, so cutting is flooring.
LOCKSTEP_INLINE constexpr std::int32_t grid_field(float scaled, float levels, float offset,
                                                  std::int32_t most) {
  return std::clamp(static_cast<std::int32_t>(scaled + levels + offset), 0, most);
}

// ---- powers of two in 8 bits: sign, and 7 bits of exponent from 2^-95 to 2^31

inline constexpr std::uint32_t kLowestExponent = 127 - 95;  // code 1
inline constexpr std::uint32_t kHighestPower = 127;

/// 0: zero; else exponent - kLowestExponent + 1, sign in bit 7. Rounded up or down at random so that the mean
/// is right: the mantissa is the probability.
LOCKSTEP_INLINE constexpr std::uint32_t power_code(float x, std::uint32_t random) {
  const std::uint32_t exponent = (magnitude_bits(x) + (random & 0x7fffffu)) >> 23;
  const std::uint32_t above = std::max(exponent, kLowestExponent - 1) - (kLowestExponent - 1);
  return (above < kHighestPower ? above : kHighestPower) | (std::bit_cast<std::uint32_t>(x) >> 31) << 7;
}
LOCKSTEP_INLINE constexpr float power_value(std::uint32_t code) {
  const std::uint32_t above = code & 127u;
  const std::uint32_t present = 0u - static_cast<std::uint32_t>(above != 0);
  return std::bit_cast<float>((((above + kLowestExponent - 1) << 23) & present) | (code & 128u) << 24);
}

// ---- signs

inline constexpr std::uint16_t kUnitScale = 0x3f80;  // the upper half of 1.0f

/// The sign of x, of zero a random one, in bit 31.
LOCKSTEP_INLINE constexpr std::uint32_t voted_sign(float x, std::uint32_t random) {
  const std::uint32_t zero = 0u - static_cast<std::uint32_t>(magnitude_bits(x) == 0);
  return ((std::bit_cast<std::uint32_t>(x) & ~zero) | (random & zero)) & 0x80000000u;
}
/// Bit 0 positive, bit 1 negative.
LOCKSTEP_INLINE constexpr std::uint32_t ternary_code(float x) {
  return static_cast<std::uint32_t>(x > 0) | static_cast<std::uint32_t>(x < 0) << 1;
}
LOCKSTEP_INLINE constexpr float ternary_value(std::uint32_t code) {
  return static_cast<float>(static_cast<std::int32_t>(code & 1u) -
                            static_cast<std::int32_t>((code >> 1) & 1u));
}

// ---- the normalised format (normalised.h)

inline constexpr std::int32_t kFillSteps = 4;          // the first exchanges fill the mean squares
inline constexpr int kFillBits = 16;                   // they send bfloat16, which keeps small values
inline constexpr std::int32_t kMemorySteps = 50;       // a decay of 0.98
inline constexpr std::uint16_t kLeastSquare = 0x2180;  // 2^-60, as the upper half of a float
inline constexpr float kLeastExtent = 1e-30f;  // smaller blocks are zero, so that no scale is subnormal
inline constexpr std::uint16_t kPlainBlock = 0x8000;  // in a scale: the block is not divided or rotated
inline constexpr std::uint16_t kInfiniteScale = 0x7f80;
/// Is added to codes after their rotation. One that was zero by chance would make the next hop's block plain.
inline constexpr float kNudge = 0x1p-12f;

/// The square root, or up to 6 % more. The shift halves the exponent, and the constant restores its bias.
LOCKSTEP_INLINE constexpr float rough_root(float x) {
  return std::bit_cast<float>((std::bit_cast<std::uint32_t>(x) >> 1) + 0x1fc00000u);
}
/// rough_root() of a running mean square, in 16-bit arithmetic. It is 0 for a weight without gradients.
LOCKSTEP_INLINE constexpr float unit_of(std::uint16_t square) {
  return scale_value(static_cast<std::uint16_t>(square == 0 ? 0 : (square >> 1) + 0x1fc0));
}
/// The factor that brings a block with this largest magnitude into [-1, 1], so that its squares stay in
/// range. It is 0 if `extent` is below kLeastExtent, NaN or Inf.
LOCKSTEP_INLINE constexpr float shrinking(float extent) {
  return extent >= kLeastExtent && !is_nonfinite(extent) ? 1.0f / extent : 0.0f;
}

/// The sums of squares of a block's shrunk values, its units, and their quotients.
struct BlockSums {
  float values, units, quotients;
  float surprises;  ///< the zeros that have a unit, and the other values that have none

  /// Whether the block is divided and rotated. Dividing may multiply the squared error of 256 values by at
  /// most 16. That limit holds for all bits, so that more bits are finer for every weight.
  [[nodiscard]] LOCKSTEP_INLINE constexpr bool fit() const {
    return surprises == 0 && quotients * units < values * (16 * 256);
  }
  /// 1 / the best distance between levels for normal values (Max 1960), times the mean excess of
  /// rough_root().
  [[nodiscard]] LOCKSTEP_INLINE constexpr float levels_per_unit(int bits) const {
    return (bits == 2 ? 16.4f : bits == 4 ? 48.7f : 530.0f) / rough_root(quotients);
  }
  /// <y, y> / <y, codes> for the rotated block y, before shrinking.
  [[nodiscard]] LOCKSTEP_INLINE constexpr std::uint16_t scale(float extent, float product) const {
    return scale_near(quotients / product * extent);
  }
};

/// The largest code of a plain block. Its codes are the integers up to that magnitude, zero included.
LOCKSTEP_INLINE constexpr std::int32_t plain_top(int bits) { return (1 << (bits - 1)) - 1; }
/// The scale of a plain block, without kPlainBlock.
LOCKSTEP_INLINE constexpr std::uint16_t plain_scale(float extent, int bits) {
  if (shrinking(extent) == 0) return extent < kLeastExtent ? 0 : kInfiniteScale;
  return bits == kFillBits ? kUnitScale : scale_above(extent / static_cast<float>(plain_top(bits)));
}
/// Rounds up or down at random, so that the mean is right. The value's own bits are the key, so that a step
/// needs no seed, also within a CUDA graph.
LOCKSTEP_INLINE constexpr std::int32_t plain_level(float scaled, std::uint32_t index, int bits) {
  if (bits == kFillBits) return scale_near(scaled);
  const float raised =
      std::bit_cast<float>(magnitude_bits(scaled)) + random_unit(std::bit_cast<std::uint32_t>(scaled), index);
  const auto top = static_cast<float>(plain_top(bits));
  const auto steps = static_cast<std::int32_t>(raised < top ? raised : top);
  return plain_top(bits) + (scaled < 0 ? -steps : steps);
}
/// The value of a plain_level(), in multiples of the scale. With kFillBits, the level is a bfloat16.
LOCKSTEP_INLINE constexpr float plain_code(std::int32_t level, int bits) {
  return bits == kFillBits ? scale_value(static_cast<std::uint16_t>(level))
                           : static_cast<float>(level - plain_top(bits));
}

/// The nearest level, from 0 to 2^bits - 1. Truncation floors all sums that the clamp keeps.
LOCKSTEP_INLINE constexpr std::int32_t level_of(float scaled, int bits) {
  const auto level = static_cast<std::int32_t>(scaled + static_cast<float>(1 << (bits - 1)));
  return std::clamp(level, 0, (1 << bits) - 1);
}
/// A level's code is an odd integer: -3, -1, 1 or 3 with two bits.
LOCKSTEP_INLINE constexpr std::int32_t odd_code(std::int32_t level, int bits) {
  return 2 * level + 1 - (1 << bits);
}

/// The mean square after an exchange that `age` others have preceded. `value` is relative to the largest of
/// its block. The result is 0 only as long as all values have been. After kFillSteps, a square counts as at
/// most 16 times a nonzero mean (4 standard deviations): from kMemorySteps on, a spike adds at most 30 %.
LOCKSTEP_INLINE constexpr std::uint16_t next_square(std::uint16_t stored, float value, std::int32_t age) {
  const float weight = 1.0f / static_cast<float>(age < kMemorySteps ? age + 1 : kMemorySteps);
  const float old = scale_value(stored), square = value * value;
  const float most = age < kFillSteps || stored == 0 ? 1.0f : 16 * old;
  const std::uint16_t next = scale_near(old + weight * ((square < most ? square : most) - old));
  const std::uint16_t least = stored == 0 && value == 0 ? 0 : kLeastSquare;
  return next < least ? least : next;
}

// ---- rotation (hadamard.h)

/// Sign of element i of a rotated block: bit 31 of a fixed hash.
LOCKSTEP_INLINE constexpr float with_random_sign(float x, std::uint32_t i) {
  return std::bit_cast<float>(std::bit_cast<std::uint32_t>(x) ^ (random_bits(0x5bd1e995u, i) & 0x80000000u));
}

}  // namespace lockstep::comm
