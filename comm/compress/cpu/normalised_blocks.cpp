#include "comm/compress/cpu/normalised_blocks.h"

#include <algorithm>
#include <cstring>

#include "comm/compress/cpu/hadamard.h"
#include "comm/compress/cpu/inline.h"
#include "core/vectors.h"

namespace lockstep::comm {
namespace {

constexpr int kRowValues = 16;
constexpr std::int64_t kTile = std::int64_t{kMostRotated} * kRotated;
/// Memory is requested this many values early, so that it arrives during the arithmetic.
constexpr std::int64_t kAhead = 2 * kTile;

/// A sum of products over a block, in the order of a GPU: down the columns, and then across them.
template <int kLanes>
struct ColumnSums {
  using Vector = typename Wide<kLanes>::Value;
  Vector sums[kRowValues / kLanes] = {};

  LOCKSTEP_INLINE void add(int first, const Vector& x, const Vector& y) {
    sums[first % kRowValues / kLanes] += x * y;
  }
  [[nodiscard]] LOCKSTEP_INLINE float total() const {
    alignas(64) float lanes[kRowValues];
    for (std::int64_t i = 0; i < kRowValues / kLanes; ++i) at<kLanes>(lanes + i * kLanes).value = sums[i];
    return added_lanes(lanes);
  }
};

/// y = factor * x / units, where a unit is the root of a running mean square. Returns the sums for fit().
template <int kLanes>
LOCKSTEP_INLINE BlockSums normalise_block(const float* x, float factor, const NormalisedBlocks& block,
                                          float* y) {
  using Vector = typename Wide<kLanes>::Value;
  for (int i = 0; i < kRotated; ++i) y[i] = unit_of(block.squares[i]);
  const Vector zero{}, one = zero + 1;
  ColumnSums<kLanes> values, units, quotients, surprises;
#pragma GCC unroll 64
  for (int i = 0; i < kRotated; i += kLanes) {
    const Vector value = at<kLanes>(x + i).value * factor, unit = at<kLanes>(y + i).value,
                 quotient = value / (unit > 0 ? unit : one);
    at<kLanes>(y + i).value = quotient;
    values.add(i, value, value);
    units.add(i, unit, unit);
    quotients.add(i, quotient, quotient);
    surprises.add(i, one, unit > 0 ? (value == 0 ? one : zero) : (value == 0 ? zero : one));
  }
  return {values.total(), units.total(), quotients.total(), surprises.total()};
}

/// Stores the levels of a block that is neither divided nor rotated, and returns its scale.
template <int kBits>
LOCKSTEP_INLINE std::uint16_t store_plain(const float* x, float extent, std::uint16_t* words) {
  const std::uint16_t scale = plain_scale(extent, kBits);
  const float inverse = inverse_of(scale_value(scale));
  alignas(64) std::uint16_t levels[kRotated];
  for (std::uint32_t i = 0; i < kRotated; ++i)
    levels[i] = static_cast<std::uint16_t>(plain_level(x[i] * inverse, i, kBits));
  const std::uint16_t* row = levels;
  for (int word = 0; word < kBits; ++word, words += kRowValues) {
    std::uint16_t packed[kRowValues] = {};
    for (int shift = 0; shift < 16; shift += kBits, row += kRowValues) {
#pragma GCC unroll 1
      for (int i = 0; i < kRowValues; ++i) packed[i] |= static_cast<std::uint16_t>(row[i] << shift);
    }
    std::copy_n(packed, kRowValues, words);
  }
  return scale | kPlainBlock;
}

/// Stores the levels of inverse * y, and returns <y, codes>. It computes level_of() and odd_code().
template <int kLanes, int kBits>
LOCKSTEP_INLINE float store_levels(const float* y, float inverse, std::uint16_t* words) {
  using Vector = typename Wide<kLanes>::Value;
  using Whole = typename Wide<kLanes>::Whole;
  constexpr int kTop = (1 << kBits) - 1, kPerWord = 16 / kBits;
  Whole packed[kBits * kRowValues / kLanes] = {};
  ColumnSums<kLanes> products;
#pragma GCC unroll 64
  for (int i = 0; i < kRotated; i += kLanes) {
    const Vector value = at<kLanes>(y + i).value;
    Whole level = __builtin_convertvector(value * inverse + static_cast<float>(1 << (kBits - 1)), Whole);
    level = level < 0 ? 0 : level;
    level = level > kTop ? kTop : level;
    products.add(i, value, __builtin_convertvector(level + level - kTop, Vector));
    const int row = i / kRowValues;
    packed[(row / kPerWord * kRowValues + i % kRowValues) / kLanes] |= level << row % kPerWord * kBits;
  }
  std::int32_t wide[kBits * kRowValues];
  std::memcpy(wide, packed, sizeof wide);
  for (int i = 0; i < kBits * kRowValues; ++i) words[i] = static_cast<std::uint16_t>(wide[i]);
  return products.total();
}

/// Each stage takes all blocks, so that the processor overlaps their long chains of dependent operations.
template <int kLanes, int kBits>
LOCKSTEP_INLINE void encode_tile(const float* x, int blocks, const NormalisedBlocks& tile) {
  alignas(64) float y[kMostRotated][kRotated], extents[kMostRotated];
  BlockSums sums[kMostRotated] = {};  // zero sums fail fit(), so with kFillBits all blocks are plain
  for (std::int64_t b = 0; b < blocks; ++b) extents[b] = largest_in_block(x + b * kRotated);
  for (std::int64_t b = 0; b < blocks && kBits != kFillBits; ++b)
    sums[b] = normalise_block<kLanes>(x + b * kRotated, shrinking(extents[b]), tile.from(b * kRotated), y[b]);
  for (std::int64_t b = 0; b < blocks; ++b) {
    prefetch(x + b * kRotated + kAhead, kRotated);
    if (sums[b].fit()) rotate(y[b], y[b]);
  }
  for (std::int64_t b = 0; b < blocks; ++b) {
    prefetch(tile.squares + b * kRotated + kAhead, kRotated);
    std::uint16_t* const words = tile.from(b * kRotated).words;
    if (!sums[b].fit()) {
      tile.scales[b] = store_plain<kBits>(x + b * kRotated, extents[b], words);
    } else if constexpr (kBits != kFillBits) {
      const float product = store_levels<kLanes, kBits>(y[b], sums[b].levels_per_unit(kBits), words);
      tile.scales[b] = sums[b].scale(extents[b], product);
    }
  }
}

/// codes = code_of(level) for each level of the blocks.
template <int kBits, class Code, class CodeOf>
LOCKSTEP_INLINE void load_codes(const std::uint16_t* words, int blocks, Code* codes, const CodeOf& code_of) {
  for (int word = 0; word < blocks * kBits; ++word, words += kRowValues) {
#pragma GCC unroll 8
    for (int shift = 0; shift < 16; shift += kBits, codes += kRowValues) {
      LOCKSTEP_IVDEP
#pragma GCC unroll 1
      for (int i = 0; i < kRowValues; ++i)
        codes[i] = static_cast<Code>(code_of(words[i] >> shift & ((1 << kBits) - 1)));
    }
  }
}

/// Decodes to `out`, and prefetches the output at `later`. Up to four bits, the rotation's sums fit int16.
template <int kBits>
LOCKSTEP_INLINE void decode_tile(const NormalisedBlocks& tile, int blocks, float* out, const float* later) {
  alignas(64) std::conditional_t<kBits >= 8, float, std::int16_t> codes[kTile];
  load_codes<kBits>(tile.words, blocks, codes,
                    [](int level) LOCKSTEP_INLINED { return odd_code(level, kBits); });
  if constexpr (kBits < 8) rotate_back(codes, blocks);
  for (int first = 0; first < blocks * kRotated; first += kRotated) {
    prefetch(later + first, kRotated);
    prefetch(tile.squares + first + kAhead, kRotated);
    const std::uint16_t sent = tile.scales[first / kRotated];
    const float scale = scale_value(sent & ~kPlainBlock);
    if ((sent & kPlainBlock) != 0) {
      load_codes<kBits>(tile.from(first).words, 1, out + first,
                        [=](int level) LOCKSTEP_INLINED { return plain_code(level, kBits) * scale; });
      continue;
    }
    if constexpr (kBits >= 8) rotate_back(codes + first, codes + first);
    constexpr float kExcess = kBits >= 8 ? 1 : 16;  // rotate_back() of integers returns 16 times the values
    for (int i = first; i < first + kRotated; ++i)
      out[i] =
          (static_cast<float>(codes[i]) + kExcess * kNudge) * (scale / kExcess) * unit_of(tile.squares[i]);
  }
}

/// Calls visit() with the bits as a constant.
template <class Visit>
LOCKSTEP_INLINE void with_bits(int bits, const Visit& visit) {
  if (bits == 2) visit(std::integral_constant<int, 2>());
  if (bits == 4) visit(std::integral_constant<int, 4>());
  if (bits == 8) visit(std::integral_constant<int, 8>());
  if (bits == kFillBits) visit(std::integral_constant<int, kFillBits>());
}

/// Calls visit(lanes, tile, blocks, first) for the tiles of `values`, with zeros up to a whole block.
template <class Visit>
void for_padded_tiles(const float* values, std::int64_t count, const Visit& visit) {
  on_vectors(kRowValues, [&](auto lanes) LOCKSTEP_INLINED {
    alignas(64) float padded[kTile];
    for (std::int64_t first = 0; first < count; first += kTile) {
      const auto length = static_cast<int>(std::min(kTile, count - first));
      const bool is_whole = length % kRotated == 0;
      if (!is_whole) std::fill(std::copy_n(values + first, length, padded), std::end(padded), 0.0f);
      visit(lanes, is_whole ? values + first : padded, (length + kRotated - 1) / kRotated, first);
    }
  });
}

/// Decodes straight into `out` if it replaces whole blocks, and otherwise through a buffer.
LOCKSTEP_HOT_LOOP void decode_tiles(NormalisedBlocks blocks, float* out, std::int64_t count,
                                    Codec::Into into) {
  alignas(64) float values[kTile];
  for (std::int64_t first = 0; first < count; first += kTile) {
    const auto length = static_cast<int>(std::min(kTile, count - first)),
               whole = (length + kRotated - 1) / kRotated;
    const bool is_direct = into == Codec::Into::replace && length % kRotated == 0;
    float* const to = is_direct ? out + first : values;
    with_bits(blocks.bits, [&](auto bits) LOCKSTEP_INLINED {
      decode_tile<bits()>(blocks.from(first), whole, to, out + first + kAhead);
    });
    if (into == Codec::Into::add)
      for (int i = 0; i < length; ++i) out[first + i] += values[i];
    else if (!is_direct)
      std::copy_n(values, length, out + first);
  }
}

}  // namespace

bool encode_normalised(const float* values, std::int64_t count, NormalisedBlocks all) {
  const auto visit = [=](auto lanes, const float* x, int blocks, std::int64_t first) LOCKSTEP_INLINED {
    with_bits(all.bits, [&](auto bits) LOCKSTEP_INLINED {
      encode_tile<decltype(lanes)::value, bits()>(x, blocks, all.from(first));
    });
  };
  for_padded_tiles(values, count, visit);
  return std::count(all.scales, all.from(count + kRotated - 1).scales, kInfiniteScale | kPlainBlock) == 0;
}

void decode_normalised(NormalisedBlocks all, float* out, std::int64_t count, Codec::Into into) {
  vectorised<decode_tiles>(all, out, count, into);
}

void update_squares(const float* sums, std::int64_t count, std::uint16_t* squares, std::uint16_t* before,
                    std::int32_t age) {
  const auto visit = [=](auto /*lanes*/, const float* x, int blocks, std::int64_t first) LOCKSTEP_INLINED {
    std::uint16_t* const tile = squares + first;
    float factors[kMostRotated];
    for (std::int64_t b = 0; b < blocks; ++b) factors[b] = shrinking(largest_in_block(x + b * kRotated));
    for (std::int64_t b = 0; b < blocks; ++b) {
      prefetch(before + first + b * kRotated + kAhead, kRotated);
      std::copy_n(tile + b * kRotated, kRotated, before + first + b * kRotated);
      if (factors[b] == 0) continue;
      for (std::int64_t i = b * kRotated; i < (b + 1) * kRotated; ++i)
        tile[i] = next_square(tile[i], x[i] * factors[b], age);
    }
  };
  for_padded_tiles(sums, count, visit);
}

void cpu_encode_normalised(FlatSpan values, NormalisedBlocks blocks, Stream& stream) {
  stream.host([=] { encode_normalised(values.as<float>().data(), values.count, blocks); });
}

void cpu_decode_normalised(NormalisedBlocks blocks, FlatSpan out, Codec::Into into, Stream& stream) {
  stream.host([=] { decode_normalised(blocks, out.as<float>().data(), out.count, into); });
}

}  // namespace lockstep::comm
