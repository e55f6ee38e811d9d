#include "comm/compress/cpu/differences.h"

#include <algorithm>
#include <bit>
#include <cstring>
#include <type_traits>

#include "comm/compress/cpu/packing.h"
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
LOCKSTEP_INLINE std::uint64_t bits_of(const void* flags) {
  std::uint64_t bits = 0;
  for (std::size_t i = 0; i < 8; ++i)
    bits |= read_as<std::uint64_t>(flags, i) * 0x0102040810204080 >> 56 << 8 * i;
  return bits;
}

/// Loads a group's place in the next tile into the cache, while this tile keeps the core busy.
template <class Word>
LOCKSTEP_INLINE void prefetch_next(const std::byte* group) {
  for (std::size_t line = 0; line < sizeof(Word) * kGroupWords; line += 64)
    __builtin_prefetch(group + sizeof(Word) * kTileWords + line, /*rw=*/0, /*locality=*/2);
}

/// Returns a word with a 1 in each byte that the delta with this code stores after the codes.
template <class Word>
LOCKSTEP_INLINE Word stored_bytes(Word code) {
  using Signed = std::make_signed_t<Word>;  // AVX2 compares only those
  Word flags = 0;
  for (std::size_t i = 0; i < sizeof(Word); ++i)
    flags |= static_cast<Word>(Signed(code) >= Signed(kDirect + i) ? 1U << 8 * i : 0);
  return flags;
}

/// Writes the code of a tile of `count` words, and returns its end.
template <class Word>
LOCKSTEP_HOT_LOOP std::byte* encode_words(const std::byte* now, const std::byte* old, std::size_t count,
                                          std::byte* out) {
  alignas(64) Word all[kTileWords + kGroupWords], deltas[kTileWords + kGroupWords];
  alignas(64) std::uint8_t flags[kTileWords], codes[kTileWords + 1];
  for (std::size_t i = 0; i < count; ++i) {
    const auto change = static_cast<Word>(read_as<Word>(now, i) - read_as<Word>(old, i));
    all[i] = static_cast<Word>(change << 1 ^ -(change >> (8 * sizeof(Word) - 1)));
    flags[i] = change != 0;
  }
  std::uint64_t groups = 0;
  std::size_t masks = 0, changed = 0;
  for (std::size_t first = 0; first < count; first += kGroupWords) {
    prefetch_next<Word>(now + sizeof(Word) * first);
    prefetch_next<Word>(old + sizeof(Word) * first);
    const std::uint64_t mask = bits_of(flags + first);
    if (mask == 0) continue;
    groups |= std::uint64_t{1} << first / kGroupWords;
    write_at(mask, out, ++masks);
    Packing<Word>::pack(all + first, mask, deltas + changed);
    changed += static_cast<std::size_t>(std::popcount(mask));
  }
  write_at(groups, out);
  out += sizeof groups * (1 + masks);
  Word* const stored = all;  // which is no longer needed
  for (std::size_t i = 0; i < changed; ++i) {
    Word code = std::min<Word>(deltas[i] - 1, kDirect);
    for (std::size_t byte = 1; byte < sizeof(Word); ++byte) code += std::min<Word>(deltas[i] >> 8 * byte, 1);
    codes[i] = static_cast<std::uint8_t>(code);
    stored[i] = stored_bytes(code);
  }
  codes[changed] = 0;
  std::fill_n(stored + changed, kGroupWords, 0);
  const std::size_t pairs = (changed + 1) / 2;
  for (std::size_t i = 0; i < pairs; ++i)
    out[i] = static_cast<std::byte>(codes[2 * i] | codes[2 * i + 1] << 4);
  out += pairs;
  for (std::size_t i = 0; i < changed; i += 64 / sizeof(Word))
    out = Packing<std::uint8_t>::pack(deltas + i, bits_of(stored + i), out);
  return out;
}

/// Applies the code of a tile, and returns its end.
template <class Word>
LOCKSTEP_HOT_LOOP const std::byte* apply_words(const std::byte* in, std::byte* tile) {
  alignas(64) Word deltas[kTileWords + kGroupWords];
  alignas(64) std::uint8_t codes[kTileWords];
  auto groups = read_as<std::uint64_t>(in);
  const std::byte* masks = in + sizeof groups;
  std::size_t changed = 0;
  for (in = masks; in < masks + sizeof groups * static_cast<std::size_t>(std::popcount(groups)); in += 8)
    changed += static_cast<std::size_t>(std::popcount(read_as<std::uint64_t>(in)));
  const std::size_t pairs = (changed + 1) / 2;
  for (std::size_t i = 0; i < pairs; ++i) {
    codes[2 * i] = read_as<std::uint8_t>(in, i) & 15;
    codes[2 * i + 1] = read_as<std::uint8_t>(in, i) >> 4;
  }
  in += pairs;
  for (std::size_t i = 0; i < changed; ++i) deltas[i] = stored_bytes<Word>(codes[i]);
  std::fill_n(deltas + changed, kGroupWords, 0);
  for (std::size_t i = 0; i < changed; i += 64 / sizeof(Word))
    in = Packing<std::uint8_t>::unpack(in, bits_of(deltas + i), deltas + i);
  for (std::size_t i = 0; i < changed; ++i) {
    const auto delta = static_cast<Word>(deltas[i] | (codes[i] < kDirect ? codes[i] + 1 : 0));
    deltas[i] = static_cast<Word>(delta >> 1 ^ -(delta & 1));
  }
  for (const void* next = deltas; groups != 0; groups &= groups - 1) {
    std::byte* const words =
        tile + sizeof(Word) * kGroupWords * static_cast<std::size_t>(std::countr_zero(groups));
    prefetch_next<Word>(words);
    Word changes[kGroupWords];
    next = Packing<Word>::unpack(next, read_as<std::uint64_t>(masks), changes);
    masks += sizeof groups;
    for (std::size_t i = 0; i < kGroupWords; ++i)
      write_at(static_cast<Word>(read_as<Word>(words, i) + changes[i]), words, i);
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
