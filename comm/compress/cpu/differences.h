// A lossless code for the difference between two versions of an array of weights.
//
// The arrays are read as unsigned *words* of 2 or 4 bytes, so every bit pattern survives. The *delta* of a
// word is new - old, with the sign in its lowest bit. A *tile* of 4096 words is stored as:
//   - 64 bits, one for each group of 64 words that has a change;
//   - for each such group, 64 bits, one for each word that has changed;
//   - for each such word, a 4-bit code: a delta of up to 12, or else its length in bytes;
//   - the bytes of those longer deltas.
// An entropy coder would save another quarter, but zstd's fastest level is several times slower.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

namespace lockstep::comm {

/// The size of each array must be a multiple of this.
inline constexpr std::size_t kDifferenceBlock = 256;
/// A code needs this many bytes after its end, because the functions may touch them.
inline constexpr std::size_t kDifferenceSlack = 20480;

/// Writes the code to `code`, which has room for `now` and the slack, and returns its size. That is 0 if the
/// arrays are equal, and the size of `now` if the code would not be smaller. `width`: the bytes of a word.
[[nodiscard]] std::size_t encode_difference(std::span<const std::byte> now, const std::byte* old, int width,
                                            std::byte* code);
/// Turns the old array into the new one.
void apply_difference(const std::byte* code, int width, std::span<std::byte> array);

/// The inner loop of XXH3, with a key that depends on the position. It tells damaged copies apart.
[[nodiscard]] std::uint64_t copy_checksum(std::span<const std::byte> array);

}  // namespace lockstep::comm
