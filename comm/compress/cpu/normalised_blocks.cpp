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

/// y = factor * x / units, or factor * x if they do not fit.
template <int kLanes>
LOCKSTEP_INLINE BlockSums normalise_block(const float* x, float factor, const NormalisedBlocks& block,
                                          float* y) {
  for (int i = 0; i < kRotated; ++i) y[i] = unit_of(block.squares[i]);
  ColumnSums<kLanes> values, units, quotients;
#pragma GCC unroll 64
  for (int i = 0; i < kRotated; i += kLanes) {
    const auto value = at<kLanes>(x + i).value * factor, unit = at<kLanes>(y + i).value,
               quotient = value / unit;
    at<kLanes>(y + i).value = quotient;
    values.add(i, value, value);
    units.add(i, unit, unit);
    quotients.add(i, quotient, quotient);
  }
  const BlockSums sums{values.total(), units.total(), quotients.total()};
  if (!sums.fit(block.bits))
    for (int i = 0; i < kRotated; ++i) y[i] = x[i] * factor;
  return sums;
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
  BlockSums sums[kMostRotated];
  for (std::int64_t b = 0; b < blocks; ++b) extents[b] = largest_in_block(x + b * kRotated);
  for (std::int64_t b = 0; b < blocks; ++b)
    sums[b] = normalise_block<kLanes>(x + b * kRotated, shrinking(extents[b]), tile.from(b * kRotated), y[b]);
  for (std::int64_t b = 0; b < blocks; ++b) {
    prefetch(x + b * kRotated + kAhead, kRotated);
    rotate(y[b], y[b]);
  }
  for (std::int64_t b = 0; b < blocks; ++b) {
    prefetch(tile.squares + b * kRotated + kAhead, kRotated);
    const float product =
        store_levels<kLanes, kBits>(y[b], sums[b].levels_per_unit(kBits), tile.from(b * kRotated).words);
    tile.scales[b] = sums[b].scale(extents[b], product, kBits);
  }
}

template <int kBits, class Code>
LOCKSTEP_INLINE void load_codes(const std::uint16_t* words, int blocks, Code* codes) {
  for (int word = 0; word < blocks * kBits; ++word, words += kRowValues) {
#pragma GCC unroll 8
    for (int shift = 0; shift < 16; shift += kBits, codes += kRowValues) {
      LOCKSTEP_IVDEP
#pragma GCC unroll 1
      for (int i = 0; i < kRowValues; ++i)
        codes[i] = static_cast<Code>(odd_code(words[i] >> shift & ((1 << kBits) - 1), kBits));
    }
  }
}

/// Up to four bits, the rotation's sums fit 16-bit integers.
template <int kBits>
LOCKSTEP_INLINE void decode_tile(const NormalisedBlocks& tile, int blocks, float* out, const float* later) {
  alignas(64) std::conditional_t<kBits == 8, float, std::int16_t> codes[kTile];
  load_codes<kBits>(tile.words, blocks, codes);
  if constexpr (kBits != 8) rotate_back(codes, blocks);
  for (int first = 0; first < blocks * kRotated; first += kRotated) {
    if constexpr (kBits == 8) {
      rotate_back(codes + first, codes + first);
      for (int i = first; i < first + kRotated; ++i) codes[i] += 0.0f;  // integers have no -0
    }
    prefetch(later + first, kRotated);
    prefetch(tile.squares + first + kAhead, kRotated);
    const std::uint16_t sent = tile.scales[first / kRotated];
    const float scale = scale_value(sent & ~kPlainBlock) * (kBits == 8 ? 1 : 0x1p-4f);
    if ((sent & kPlainBlock) != 0) {
      for (int i = first; i < first + kRotated; ++i) out[i] = static_cast<float>(codes[i]) * scale;
    } else {
      for (int i = first; i < first + kRotated; ++i)
        out[i] = static_cast<float>(codes[i]) * scale * unit_of(tile.squares[i]);
    }
  }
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

LOCKSTEP_HOT_LOOP void decode_tiles(NormalisedBlocks blocks, float* out, std::int64_t count,
                                    Codec::Into into) {
  alignas(64) float values[kTile];
  for (std::int64_t first = 0; first < count; first += kTile) {
    const auto length = static_cast<int>(std::min(kTile, count - first)),
               whole = (length + kRotated - 1) / kRotated;
    const bool is_direct = into == Codec::Into::replace && length % kRotated == 0;
    float* const to = is_direct ? out + first : values;
    if (blocks.bits == 2) decode_tile<2>(blocks.from(first), whole, to, out + first + kAhead);
    if (blocks.bits == 4) decode_tile<4>(blocks.from(first), whole, to, out + first + kAhead);
    if (blocks.bits == 8) decode_tile<8>(blocks.from(first), whole, to, out + first + kAhead);
    if (into == Codec::Into::add)
      for (int i = 0; i < length; ++i) out[first + i] += values[i];
    else if (!is_direct)
      std::copy_n(values, length, out + first);
  }
}

}  // namespace

bool encode_normalised(const float* values, std::int64_t count, NormalisedBlocks all) {
  const auto visit = [=](auto lanes, const float* x, int blocks, std::int64_t first) LOCKSTEP_INLINED {
    if (all.bits == 2) encode_tile<lanes(), 2>(x, blocks, all.from(first));
    if (all.bits == 4) encode_tile<lanes(), 4>(x, blocks, all.from(first));
    if (all.bits == 8) encode_tile<lanes(), 8>(x, blocks, all.from(first));
  };
  for_padded_tiles(values, count, visit);
  return std::count(all.scales, all.from(count + kRotated - 1).scales, kInfiniteScale) == 0;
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
