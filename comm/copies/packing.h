// Moves the values that a mask selects together, or apart again, one vector at a time and without a branch.
// A table has the byte shuffle for each part of the mask, as in Stream VByte (Lemire, Kurz and Rupp, 2018).
#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>

#include "core/inline.h"

namespace lockstep::comm::copies {

/// Works on 64 values of type T. Both functions may touch 16 bytes after the end of each array.
template <class T>
class Packing {
 public:
  /// Writes the values whose bit is set, and returns their end.
  LOCKSTEP_INLINE static T* pack(const T* values, std::uint64_t mask, T* out) {
    for (std::size_t first = 0; first < 64; first += kShuffled, mask >>= kShuffled) {
      const std::size_t bits = mask % kRows.size();
      const Bytes vector = shuffled(values + first, kRows[bits].packed);
      std::memcpy(out, &vector, sizeof vector);
      out += std::popcount(bits);
    }
    return out;
  }

  /// The inverse of pack(), which leaves anything in the other values. Returns the end of the packed ones.
  LOCKSTEP_INLINE static const T* unpack(const T* in, std::uint64_t mask, T* values) {
    for (std::size_t first = 0; first < 64; first += kShuffled, mask >>= kShuffled) {
      const std::size_t bits = mask % kRows.size();
      const Bytes vector = shuffled(in, kRows[bits].unpacked);
      std::memcpy(values + first, &vector, kShuffled * sizeof(T));
      in += std::popcount(bits);
    }
    return in;
  }

 private:
  using Bytes [[gnu::vector_size(16)]] = std::uint8_t;
  using Places = std::array<std::uint8_t, 16>;
  struct Row {
    Places packed, unpacked;
  };
  /// The values of one shuffle. With more than 8, the table would not fit in the cache.
  static constexpr std::size_t kShuffled = std::min<std::size_t>(8, 16 / sizeof(T));
  alignas(16) static constexpr auto kRows = [] {
    std::array<Row, std::size_t{1} << kShuffled> rows{};
    for (std::size_t mask = 0; mask < rows.size(); ++mask) {
      for (std::size_t byte = 0, count = 0; byte < kShuffled * sizeof(T); ++byte) {
        if ((mask >> byte / sizeof(T) & 1) == 0) continue;
        rows[mask].packed[count] = static_cast<std::uint8_t>(byte);
        rows[mask].unpacked[byte] = static_cast<std::uint8_t>(count++);
      }
    }
    return rows;
  }();

  /// Returns the bytes `from[places[i]]`, which takes one instruction with AVX2 or NEON.
  LOCKSTEP_INLINE static Bytes shuffled(const void* from, const Places& places) {
    Bytes values;
    std::memcpy(&values, from, sizeof values);
#ifdef __clang__
    return __builtin_shufflevector(values, std::bit_cast<Bytes>(places));
#else
    return __builtin_shuffle(values, std::bit_cast<Bytes>(places));
#endif
  }
};

}  // namespace lockstep::comm::copies
