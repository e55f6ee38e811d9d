#include "comm/compress/cpu/hadamard.h"

#include <array>

#include "comm/compress/codes.h"
#include "core/vectors.h"

namespace lockstep::comm {
namespace {

constexpr std::int64_t kSide = 16;

/// The random signs, times the factor that makes the rotation orthonormal.
alignas(64) constexpr auto kSignedFactors = [] {
  std::array<float, kRotated> factors{};
  for (std::uint32_t i = 0; i < kRotated; ++i) factors[i] = with_random_sign(1.0f / kSide, i);
  return factors;
}();

/// The Walsh-Hadamard transforms of one vector of columns, in registers.
template <class Vector>
LOCKSTEP_INLINE void transform_columns(Vector (&x)[kSide]) {
#pragma GCC unroll 4
  for (int half = 1; half < kSide; half *= 2) {
#pragma GCC unroll 8
    for (int pair = 0; pair < kSide / 2; ++pair) {
      const int upper = (pair / half) * 2 * half + pair % half;
      const Vector a = x[upper];
      const Vector b = x[upper + half];
      x[upper] = a + b;
      x[upper + half] = a - b;
    }
  }
}

/// Each row is stored twice in a row, so that a turn is a load at an offset.
template <int kLanes, bool kBack>
LOCKSTEP_INLINE void rotate_block(const float* x, float* out) {
  alignas(64) float twice[kSide][2 * kSide];
  typename Wide<kLanes>::Value rows[kSide];
  for (std::int64_t column = 0; column < kSide; column += kLanes) {
#pragma GCC unroll 16
    for (std::int64_t row = 0; row < kSide; ++row) {
      rows[row] = at<kLanes>(x + row * kSide + column).value;
      if (!kBack) rows[row] *= at<kLanes>(kSignedFactors.data() + row * kSide + column).value;
    }
    transform_columns(rows);
#pragma GCC unroll 16
    for (std::int64_t row = 0; row < kSide; ++row) {
      at<kLanes>(twice[row] + column).value = rows[row];
      at<kLanes>(twice[row] + kSide + column).value = rows[row];
    }
  }
  for (std::int64_t column = 0; column < kSide; column += kLanes) {
#pragma GCC unroll 16
    for (std::int64_t row = 0; row < kSide; ++row)
      rows[row] = at<kLanes>(twice[row] + (kBack ? kSide - row : row) % kSide + column).value;
    transform_columns(rows);
#pragma GCC unroll 16
    for (std::int64_t row = 0; row < kSide; ++row) {
      if (kBack) rows[row] *= at<kLanes>(kSignedFactors.data() + row * kSide + column).value;
      at<kLanes>(out + row * kSide + column).value = rows[row];
    }
  }
}

/// A row of 16-bit integers is one AVX2 register.
struct [[gnu::packed, gnu::may_alias]] CodeRow {
  using Value [[gnu::vector_size(2 * kSide)]] = std::int16_t;
  Value value;
};
// NOLINTNEXTLINE(readability-non-const-parameter): the result is written to
LOCKSTEP_INLINE CodeRow& row_at(std::int16_t* codes) { return *reinterpret_cast<CodeRow*>(codes); }

/// Implements rotate_back() for integers. All blocks finish the first transform before any starts the second,
/// because loading a turned row right after its stores would stall.
LOCKSTEP_HOT_LOOP void rotate_code_blocks(std::int16_t* codes, std::int64_t blocks) {
  alignas(64) std::int16_t twice[kMostRotated][kSide][2 * kSide];
  static constexpr auto kSigns = [] {
    std::array<std::int16_t, kRotated> signs{};
    for (std::size_t i = 0; i < kRotated; ++i) signs[i] = kSignedFactors[i] < 0 ? -1 : 1;
    return signs;
  }();
  CodeRow::Value rows[kSide];
  for (std::int64_t block = 0; block < blocks; ++block) {
#pragma GCC unroll 16
    for (int row = 0; row < kSide; ++row) rows[row] = row_at(codes + (block * kSide + row) * kSide).value;
    transform_columns(rows);
#pragma GCC unroll 16
    for (int row = 0; row < kSide; ++row)
      row_at(twice[block][row]).value = row_at(twice[block][row] + kSide).value = rows[row];
  }
  for (std::int64_t block = 0; block < blocks; ++block) {
#pragma GCC unroll 16
    for (int row = 0; row < kSide; ++row) rows[row] = row_at(twice[block][row] + (kSide - row) % kSide).value;
    transform_columns(rows);
#pragma GCC unroll 16
    for (int row = 0; row < kSide; ++row)
      row_at(codes + (block * kSide + row) * kSide).value =
          rows[row] * reinterpret_cast<const CodeRow*>(kSigns.data())[row].value;
  }
}

}  // namespace

void rotate_back(std::int16_t* codes, std::int64_t blocks) { vectorised<rotate_code_blocks>(codes, blocks); }

void rotate(const float* x, float* out) {
  on_vectors(kSide, [=](auto lanes) LOCKSTEP_INLINED { rotate_block<lanes(), false>(x, out); });
}

void rotate_back(const float* x, float* out) {
  on_vectors(kSide, [=](auto lanes) LOCKSTEP_INLINED { rotate_block<lanes(), true>(x, out); });
}

}  // namespace lockstep::comm
