#include "comm/compress/cpu/differences.h"

#include <algorithm>
#include <bit>
#include <cstring>

#include "core/cpu_dispatch.h"

namespace lockstep::comm {
namespace {

constexpr std::size_t kGroupWords = 64, kTileWords = 64 * kGroupWords;
constexpr std::uint32_t kDirect = 12;  ///< the largest delta that is its own code

template <class T>
LOCKSTEP_INLINE T read_as(const void* from, std::size_t index = 0) {
  T value;
  std::memcpy(&value, static_cast<const std::byte*>(from) + index * sizeof value, sizeof value);
  return value;
}
template <class T>
LOCKSTEP_INLINE void write_at(T value, std::byte* to, std::size_t index = 0) {
  std::memcpy(to + index * sizeof value, &value, sizeof value);
}

/// Returns a bit for each of 64 bytes that are 0 or 1.
LOCKSTEP_INLINE std::uint64_t bits_of(const std::uint8_t* flags) {
  std::uint64_t bits = 0;
  for (std::size_t i = 0; i < 8; ++i)
    bits |= read_as<std::uint64_t>(flags, i) * 0x0102040810204080 >> 56 << 8 * i;
  return bits;
}

/// Calls `visit` with the index and the length in bytes of each delta that is not its own code. They are few,
/// so it finds them 64 at a time. `flags` is scratch space.
template <class Visit>
LOCKSTEP_INLINE void for_each_long(const std::uint8_t* codes, std::size_t count, std::uint8_t* flags,
                                   Visit visit) {
  for (std::size_t i = 0; i < count; ++i) flags[i] = codes[i] >= kDirect;
  std::memset(flags + count, 0, kGroupWords);
  for (std::size_t first = 0; first < count; first += kGroupWords) {
    for (std::uint64_t mask = bits_of(flags + first); mask != 0; mask &= mask - 1) {
      const std::size_t index = first + static_cast<std::size_t>(std::countr_zero(mask));
      visit(index, codes[index] - kDirect + 1);
    }
  }
}

/// Writes the code of a tile of `count` words, and returns its end.
template <class Word>
LOCKSTEP_HOT_LOOP std::byte* encode_words(const std::byte* now, const std::byte* old, std::size_t count,
                                          std::byte* out) {
  alignas(64) Word all[kTileWords], deltas[kTileWords];
  alignas(64) std::uint8_t flags[kTileWords + kGroupWords], codes[kTileWords + 1];
  for (std::size_t i = 0; i < count; ++i) {
    const auto change = static_cast<Word>(read_as<Word>(now, i) - read_as<Word>(old, i));
    all[i] = static_cast<Word>(change << 1 ^ -(change >> (8 * sizeof(Word) - 1)));
    flags[i] = change != 0;
  }
  std::uint64_t groups = 0;
  std::size_t masks = 0, changed = 0;
  for (std::size_t first = 0; first < count; first += kGroupWords) {
    std::uint64_t mask = bits_of(flags + first);
    if (mask == 0) continue;
    groups |= std::uint64_t{1} << first / kGroupWords;
    write_at(mask, out, ++masks);
    for (; mask != 0; mask &= mask - 1) deltas[changed++] = (all + first)[std::countr_zero(mask)];
  }
  write_at(groups, out);
  out += sizeof groups * (1 + masks);
  for (std::size_t i = 0; i < changed; ++i) {
    const std::uint32_t delta = deltas[i], longer = (delta > 0xFF) + (delta > 0xFFFF) + (delta > 0xFFFFFF);
    codes[i] = static_cast<std::uint8_t>(delta > kDirect ? kDirect + longer : delta - 1);
  }
  codes[changed] = 0;
  const std::size_t pairs = (changed + 1) / 2;
  for (std::size_t i = 0; i < pairs; ++i)
    out[i] = static_cast<std::byte>(codes[2 * i] | codes[2 * i + 1] << 4);
  out += pairs;
  for_each_long(codes, changed, flags, [&](std::size_t index, std::uint32_t length) {
    write_at(deltas[index], out);
    out += length;
  });
  return out;
}

/// Applies the code of a tile, and returns its end.
template <class Word>
LOCKSTEP_HOT_LOOP const std::byte* apply_words(const std::byte* in, std::byte* tile) {
  alignas(64) Word deltas[kTileWords];
  alignas(64) std::uint8_t flags[kTileWords + kGroupWords], codes[kTileWords];
  auto groups = read_as<std::uint64_t>(in);
  const std::byte* const masks = in + sizeof groups;
  std::size_t changed = 0;
  for (in = masks; in < masks + sizeof groups * static_cast<std::size_t>(std::popcount(groups)); in += 8)
    changed += static_cast<std::size_t>(std::popcount(read_as<std::uint64_t>(in)));
  const std::size_t pairs = (changed + 1) / 2;
  for (std::size_t i = 0; i < pairs; ++i) {
    codes[2 * i] = read_as<std::uint8_t>(in, i) & 15;
    codes[2 * i + 1] = read_as<std::uint8_t>(in, i) >> 4;
  }
  in += pairs;
  for (std::size_t i = 0; i < changed; ++i) deltas[i] = static_cast<Word>(codes[i] + 1);
  for_each_long(codes, changed, flags, [&](std::size_t index, std::uint32_t length) {
    deltas[index] = static_cast<Word>(read_as<std::uint32_t>(in) & ~0U >> (32 - 8 * length));
    in += length;
  });
  for (std::size_t i = 0; i < changed; ++i) deltas[i] = static_cast<Word>(deltas[i] >> 1 ^ -(deltas[i] & 1));
  for (std::size_t group = 0, next = 0; groups != 0; groups &= groups - 1, ++group) {
    std::byte* const words =
        tile + sizeof(Word) * kGroupWords * static_cast<std::size_t>(std::countr_zero(groups));
    for (auto mask = read_as<std::uint64_t>(masks, group); mask != 0; mask &= mask - 1) {
      const auto index = static_cast<std::size_t>(std::countr_zero(mask));
      write_at(static_cast<Word>(read_as<Word>(words, index) + deltas[next++]), words, index);
    }
  }
  return in;
}

LOCKSTEP_HOT_LOOP std::uint64_t checksum_of(const std::byte* array, std::size_t words) {
  constexpr std::uint64_t kKeyStep = 0x9e3779b97f4a7c15;  // 2^64 over the golden ratio
  std::uint64_t sum = 0, key = 0;
  for (std::size_t i = 0; i < words; ++i) {
    const std::uint64_t word = read_as<std::uint64_t>(array, i), keyed = word ^ (key += kKeyStep);
    sum += word + (keyed & 0xFFFFFFFF) * (keyed >> 32);
  }
  return sum;
}

}  // namespace

std::size_t encode_difference(std::span<const std::byte> now, const std::byte* old, int width,
                              std::byte* code) {
  if (std::memcmp(now.data(), old, now.size()) == 0) return 0;
  const auto encode =
      width == 2 ? vectorised<encode_words<std::uint16_t>> : vectorised<encode_words<std::uint32_t>>;
  const auto word = static_cast<std::size_t>(width);
  std::byte* end = code;
  for (std::size_t first = 0; first < now.size() && end < code + now.size(); first += kTileWords * word)
    end = encode(now.data() + first, old + first, std::min(kTileWords, (now.size() - first) / word), end);
  return std::min(static_cast<std::size_t>(end - code), now.size());
}

void apply_difference(const std::byte* code, int width, std::span<std::byte> array) {
  const auto apply =
      width == 2 ? vectorised<apply_words<std::uint16_t>> : vectorised<apply_words<std::uint32_t>>;
  for (std::size_t first = 0; first < array.size(); first += kTileWords * static_cast<std::size_t>(width))
    code = apply(code, array.data() + first);
}

std::uint64_t copy_checksum(std::span<const std::byte> array) {
  return vectorised<checksum_of>(array.data(), array.size() / sizeof(std::uint64_t));
}

}  // namespace lockstep::comm
