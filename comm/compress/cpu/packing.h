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

namespace lockstep::comm {

/// Works on 64 values of type T. Both functions may touch 16 bytes after the end of each array.
template <class T>
class Packing {
 public:
  /// Writes the values whose bit is set, and returns their end.
  LOCKSTEP_INLINE static std::byte* pack(const void* values, std::uint64_t mask, void* packed) {
    auto* out = static_cast<std::byte*>(packed);
    for (std::size_t first = 0; first < 64; first += kLanes, mask >>= kLanes) {
      const std::size_t bits = mask % kRows.size();
      const Bytes vector = shuffled(static_cast<const T*>(values) + first, kRows[bits].packed);
      std::memcpy(out, &vector, sizeof vector);
      out += sizeof(T) * static_cast<std::size_t>(std::popcount(bits));
    }
    return out;
  }

  /// The inverse of pack(), in which the other values become 0. Returns the end of the packed ones.
  LOCKSTEP_INLINE static const std::byte* unpack(const void* packed, std::uint64_t mask, void* values) {
    const auto* in = static_cast<const std::byte*>(packed);
    for (std::size_t first = 0; first < 64; first += kLanes, mask >>= kLanes) {
      const std::size_t bits = mask % kRows.size();
      const Bytes vector = shuffled(in, kRows[bits].unpacked) & std::bit_cast<Bytes>(kRows[bits].selected);
      std::memcpy(static_cast<T*>(values) + first, &vector, kLanes * sizeof(T));
      in += sizeof(T) * static_cast<std::size_t>(std::popcount(bits));
    }
    return in;
  }

 private:
  using Bytes [[gnu::vector_size(16)]] = std::uint8_t;
  using Places = std::array<std::uint8_t, 16>;
  struct Row {
    Places packed, unpacked, selected;
  };
  /// The values of one shuffle. With more than 8, the table would not fit in the cache.
  static constexpr std::size_t kLanes = std::min<std::size_t>(8, 16 / sizeof(T));
  alignas(16) static constexpr auto kRows = [] {
    std::array<Row, std::size_t{1} << kLanes> rows{};
    for (std::size_t mask = 0; mask < rows.size(); ++mask) {
      for (std::size_t byte = 0, count = 0; byte < kLanes * sizeof(T); ++byte) {
        if ((mask >> byte / sizeof(T) & 1) == 0) continue;
        rows[mask].packed[count] = static_cast<std::uint8_t>(byte);
        rows[mask].unpacked[byte] = static_cast<std::uint8_t>(count++);
        rows[mask].selected[byte] = 0xFF;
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

}  // namespace lockstep::comm
