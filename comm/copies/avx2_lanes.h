// Sixteen lanes of difference_format.h at once. AVX2 cannot shift each 16-bit word by its own amount, and a
// compiler therefore widens them, which takes twice as long. Here, such a shift is a multiplication by a
// power of two from a table. Only code for AVX2 may use it (core/cpu_dispatch.h).
#pragma once

#if LOCKSTEP_TARGET_CLONES
#include <immintrin.h>

#include <cstdint>
#include <cstring>

#include "core/inline.h"

namespace lockstep::comm::copies {

/// Has the members of OneLane.
struct Avx2Lanes {
  using Value [[gnu::vector_size(32)]] = std::uint16_t;
  using Condition [[gnu::vector_size(32)]] = std::int16_t;
  static constexpr int kCount = 16;

  LOCKSTEP_INLINE static Value left(Value x, int bits) { return x << bits; }
  LOCKSTEP_INLINE static Value right(Value x, int bits) { return x >> bits; }
  LOCKSTEP_INLINE static Value left(Value x, Value bits) {
    Value power = places_of(bits);
    look_up(_mm_setr_epi8(1, 2, 4, 8, 16, 32, 64, -128, 0, 0, 0, 0, 0, 0, 0, 0), power);
    return x * power;
  }
  /// The upper half of x * 2^(16 - bits). For no bits, the table has the factor 1.
  LOCKSTEP_INLINE static Value right(Value x, Value bits) {
    Value product = places_of(bits);
    look_up(_mm_setr_epi8(1, 0, 0, 0, 0, 0, 0, 0, 0, -128, 64, 32, 16, 8, 4, 2), product);
    multiply_upper(x, product);
    return product | (bits == 0 ? x : Value{});
  }

  LOCKSTEP_INLINE static Value load(const std::uint16_t* words) {
    Value value;
    std::memcpy(&value, words, sizeof value);
    return value;
  }
  LOCKSTEP_INLINE static void store(Value value, std::uint16_t* words) {
    std::memcpy(words, &value, sizeof value);
  }
  LOCKSTEP_INLINE static void store_flags(Condition condition, std::uint8_t* flags) {
    __m128i halves[2];
    std::memcpy(halves, &condition, sizeof halves);
    _mm_storeu_si128(reinterpret_cast<__m128i*>(flags), _mm_packs_epi16(halves[0], halves[1]));
  }
  LOCKSTEP_INLINE static std::uint16_t sum(Value value) {
    std::uint16_t total = 0;
    for (int i = 0; i < kCount; ++i) total += value[i];
    return total;
  }

 private:
  /// Returns the places in a table of a factor's two bytes. That of the upper one is 8 further, modulo 16.
  LOCKSTEP_INLINE static Value places_of(Value bits) { return (bits | bits << 8) ^ 0x0800; }

  // These are inlined only once their callers are, into a function for AVX2.
  [[gnu::target("avx2")]] static void look_up(__m128i table, Value& places) {
    places = Value(_mm256_shuffle_epi8(_mm256_broadcastsi128_si256(table), __m256i(places)));
  }
  [[gnu::target("avx2")]] static void multiply_upper(const Value& x, Value& factor) {
    factor = Value(_mm256_mulhi_epu16(__m256i(x), __m256i(factor)));
  }
};

}  // namespace lockstep::comm::copies
#endif
