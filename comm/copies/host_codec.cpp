#include "comm/copies/host_codec.h"

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstring>
#include <limits>
#include <span>
#include <type_traits>

#include "comm/copies/avx2_lanes.h"
#include "comm/copies/packing.h"
#include "core/cpu_dispatch.h"

namespace lockstep::comm::copies {
namespace {

template <class T>
using Row = std::array<T, kLanes>;

LOCKSTEP_INLINE std::uint64_t chunk_at(const std::uint8_t* bytes, std::int64_t index) {
  std::uint64_t chunk = 0;
  std::memcpy(&chunk, bytes + index * 8, sizeof chunk);
  return chunk;
}

// GCC does not vectorise a loop that has a const variable of a struct, so those below are not const.

/// The states of all lanes.
template <class Code>
struct States {
  using Lanes = Code::Lanes;
  alignas(64) Row<typename Code::Word> low, high;

  [[nodiscard]] LOCKSTEP_INLINE Code::State at(std::size_t lane) const {
    return {Lanes::load(&low[lane]), Lanes::load(&high[lane])};
  }
  LOCKSTEP_INLINE void set(std::size_t lane, Code::State state) {
    Lanes::store(state.low, &low[lane]);
    Lanes::store(state.high, &high[lane]);
  }
};

/// Returns a bit for each of 64 flags.
LOCKSTEP_INLINE std::uint64_t bits_of(const Row<std::uint8_t>& flags) {
  std::uint64_t bits = 0;
#ifdef __SSE2__
  for (int i = 0; i < 4; ++i) {
    const int some = _mm_movemask_epi8(_mm_loadu_si128(reinterpret_cast<const __m128i*>(flags.data()) + i));
    bits |= static_cast<std::uint64_t>(some) << 16 * i;
  }
#else
  for (int i = 0; i < 8; ++i)
    bits |= (chunk_at(flags.data(), i) & 0x0101010101010101) * 0x0102040810204080 >> 56 << 8 * i;
#endif
  return bits;
}

/// Loads a row's place in the next tile into the cache, while this tile keeps the core busy.
template <class Word>
LOCKSTEP_INLINE void prefetch_next_tile(const Word* row) {
  for (std::size_t line = 0; line < sizeof(Row<Word>); line += 64)
    __builtin_prefetch(reinterpret_cast<const std::uint8_t*>(row) + kTileBytes + line, /*rw=*/0,
                       /*locality=*/2);
}

LOCKSTEP_HOT_LOOP std::uint64_t tile_checksum(const std::uint8_t* values, std::int64_t tile, int bytes) {
  std::uint64_t sum = 0;
  const std::int64_t first = tile * kTileBytes / 8;
  for (std::int64_t i = first; i < first + bytes / 8; ++i)
    sum += checksum_term(chunk_at(values, i), static_cast<std::uint64_t>(i));
  return sum;
}

/// Writes the numbers of the rows that differ to `rows`, and returns how many those are.
template <class Code>
LOCKSTEP_INLINE int find_changed_rows(const std::uint8_t* now, const std::uint8_t* old, int bytes,
                                      std::uint8_t* rows) {
  constexpr int kChunks = Code::kRowBytes / 8;
  int count = 0;
  for (int row = 0; row < bytes / Code::kRowBytes; ++row) {
    std::uint64_t differences = 0;
    for (int i = 0; i < kChunks; ++i)
      differences |= chunk_at(now, row * kChunks + i) ^ chunk_at(old, row * kChunks + i);
    rows[count] = static_cast<std::uint8_t>(row);
    count += differences != 0 ? 1 : 0;
  }
  return count;
}

template <class Code, class Word>
LOCKSTEP_INLINE int choose_pivot(const Word* now, const Word* old, const std::uint8_t* rows, int count) {
  typename Code::Samples samples{};
  for (int i = 0; i < kSamples; ++i) Code::take_sample(i, now, old, rows, count, samples);
  const int first = Code::first_pivot(samples);
  int least = std::numeric_limits<int>::max();
  for (int i = 0; i < kPivots; ++i) least = std::min(least, Code::ranked_cost(samples, first, i));
  return first + least % kPivots;
}

/// Adds a row to the states, and returns the new end of the stream: the full words, and then the escapes.
template <class Code, class Word>
LOCKSTEP_INLINE Word* encode_row(const Word* now, const Word* old, Word pivot, States<Code>& states,
                                 Word* stream) {
  alignas(64) const Row<Word> lows = states.low;
  alignas(64) Row<std::uint8_t> are_full, are_escapes;
  using Lanes = Code::Lanes;
  for (std::size_t lane = 0; lane < kLanes; lane += Lanes::kCount) {
    const auto earlier = Lanes::load(old + lane);
    const auto plain = Code::plain_bits(Code::all(pivot), Code::exponent_of(earlier));
    auto symbol = Code::symbol_of(Code::delta_of(Lanes::load(now + lane), earlier), plain);
    auto before = states.at(lane);
    states.set(lane, Code::pushed(before, symbol));
    Lanes::store_flags(Code::is_full(before, symbol.length), &are_full[lane]);
    Lanes::store_flags(symbol.is_escape, &are_escapes[lane]);
  }
  stream = Packing<Word>::pack(lows.data(), bits_of(are_full), stream);
  for (std::uint64_t lanes = bits_of(are_escapes); lanes != 0; lanes &= lanes - 1)
    *stream++ = now[std::countr_zero(lanes)];
  return stream;
}

/// Writes the code of a tile and returns its size, or returns `bytes` if it would not be smaller.
template <class Code>
LOCKSTEP_HOT_LOOP int encode_tile(const std::uint8_t* values, const std::uint8_t* copy, int bytes,
                                  std::uint8_t* code) {
  using Word = Code::Word;
  std::array<std::uint8_t, kMostRows> rows{};
  const int count = find_changed_rows<Code>(values, copy, bytes, rows.data());
  if (count == 0) return 0;
  const auto *now = reinterpret_cast<const Word*>(values), *old = reinterpret_cast<const Word*>(copy);
  typename Code::TileHeader header{};
  header.pivot = choose_pivot<Code>(now, old, rows.data(), count);
  const auto pivot = static_cast<Word>(header.pivot);
  States<Code> states{};
  for (std::size_t lane = 0; lane < kLanes; lane += Code::Lanes::kCount) states.set(lane, {});
  auto* const stream = reinterpret_cast<Word*>(code + sizeof header);
  Word* end = stream;
  for (const int row : std::span(rows).first(static_cast<std::size_t>(count))) {
    prefetch_next_tile(now + row * kLanes);
    prefetch_next_tile(old + row * kLanes);
    header.rows[row / 32] |= 1U << row % 32;
    end = encode_row<Code>(now + row * kLanes, old + row * kLanes, pivot, states, end);
    header.words = static_cast<int>(end - stream);
    if (Code::code_bytes(header.words) >= bytes) return bytes;
  }
  std::memset(end, 0, 8);  // the padding
  std::ranges::copy(states.low, header.low);
  std::ranges::copy(states.high, header.high);
  std::memcpy(code, &header, sizeof header);
  return Code::code_bytes(header.words);
}

/// The inverse of encode_row(). Returns the words that remain, or a negative number if there were too few.
template <class Code, class Word>
LOCKSTEP_INLINE int decode_row(Word* weights, Word pivot, States<Code>& states, const Word* stream,
                               int words) {
  alignas(64) Row<Word> refills;
  alignas(64) Row<std::uint8_t> are_empty, are_escapes;
  using Lanes = Code::Lanes;
  for (std::size_t lane = 0; lane < kLanes; lane += Lanes::kCount) {
    const auto earlier = Lanes::load(weights + lane);
    const auto plain = Code::plain_bits(Code::all(pivot), Code::exponent_of(earlier));
    auto state = states.at(lane);
    auto symbol = Code::read_symbol(state.low, plain);
    states.set(lane, Code::popped(state, symbol.length));
    Lanes::store(Code::changed_by(symbol.bits, earlier), weights + lane);
    Lanes::store_flags(symbol.is_escape, &are_escapes[lane]);
  }
  for (std::size_t lane = 0; lane < kLanes; lane += Lanes::kCount)
    Lanes::store_flags(states.at(lane).high == 0, &are_empty[lane]);
  const std::uint64_t empty = bits_of(are_empty), escapes = bits_of(are_escapes);
  words -= std::popcount(empty) + std::popcount(escapes);
  if (words < 0) return words;
  const Word* next = Packing<Word>::unpack(stream + words, empty, refills.data());
  for (std::uint64_t lanes = escapes; lanes != 0; lanes &= lanes - 1)
    weights[std::countr_zero(lanes)] = *next++;
  for (std::size_t lane = 0; lane < kLanes; lane += Lanes::kCount)
    states.set(lane, Code::refilled(states.at(lane), Lanes::load(&refills[lane])));
  return words;
}

/// Turns the old version of a tile into the new one.
template <class Code>
LOCKSTEP_HOT_LOOP void decode_tile(const std::uint8_t* code, int bytes, std::uint8_t* copy) {
  using Word = Code::Word;
  typename Code::TileHeader header{};
  std::memcpy(&header, code, sizeof header);
  const auto pivot = static_cast<Word>(header.pivot);
  States<Code> states{std::to_array(header.low), std::to_array(header.high)};
  const auto* const stream = reinterpret_cast<const Word*>(code + sizeof header);
  for (int row = bytes / Code::kRowBytes - 1; row >= 0 && header.words >= 0; --row) {
    if ((header.rows[row / 32] >> row % 32 & 1) == 0) continue;
    Word* const weights = reinterpret_cast<Word*>(copy) + row * kLanes;
    prefetch_next_tile(weights);
    header.words = decode_row<Code>(weights, pivot, states, stream, header.words);
  }
}

#if LOCKSTEP_TARGET_CLONES
template <class Code>
using ForAvx2 = std::conditional_t<Code::kBits == 16, typename Code::template With<Avx2Lanes>, Code>;
#else
template <class Code>
using ForAvx2 = Code;
#endif

template <class Code>
using Encoders = Clones<encode_tile<Code>, encode_tile<ForAvx2<Code>>, encode_tile<Code>, int,
                        const std::uint8_t*, const std::uint8_t*, int, std::uint8_t*>;
template <class Code>
using Decoders = Clones<decode_tile<Code>, decode_tile<ForAvx2<Code>>, decode_tile<Code>, void,
                        const std::uint8_t*, int, std::uint8_t*>;

}  // namespace

void survey_on_host(const Launch& launch) {
  Job& job = *launch.jobs;
  for (int i = 0; i < kSketch; ++i) job.sketch[i] = sketch_value(launch.values, launch.size, i);
  for (std::int64_t tile = 0; tile < tiles_in(launch.size); ++tile)
    job.sums[tile] = vectorised<tile_checksum>(launch.values, tile, bytes_of_tile(tile, launch.size));
}

void encode_on_host(Job& job) {
  const Part& part = job.part;
  const auto encode = with_code(job.header.layout, []<class Code>(Code) { return &Encoders<Code>::widest; });
  std::int64_t length = directory_bytes(part.size);
  std::memset(part.code, 0, static_cast<std::size_t>(length));
  for (std::int64_t tile = 0; tile < tiles_in(part.size); ++tile) {
    const std::uint8_t* const values = part.values + tile * kTileBytes;
    std::uint8_t* const copy = job.copy == nullptr ? nullptr : job.copy + tile * kTileBytes;
    const int bytes = bytes_of_tile(tile, part.size);
    const bool has_old = copy != nullptr && job.is_filled != 0;
    const int size = has_old ? encode(values, copy, bytes, part.code + length) : bytes;
    if (size == bytes) std::copy_n(values, bytes, part.code + length);
    if (size > 0 && copy != nullptr) std::copy_n(values, bytes, copy);
    std::memcpy(part.code + 4 * tile, &size, sizeof size);
    length += size;
  }
  job.header.length = length == directory_bytes(part.size) ? 0 : length;
  *part.header = job.header;
}

void decode_on_host(Job& job) {
  const Part& part = job.part;
  const auto decode = with_code(job.header.layout, []<class Code>(Code) { return &Decoders<Code>::widest; });
  std::int64_t offset = directory_bytes(part.size);
  for (std::int64_t tile = 0; tile < tiles_in(part.size); ++tile) {
    std::uint8_t* const values = part.values + tile * kTileBytes;
    std::uint8_t* const newest = job.copy == nullptr ? values : job.copy + tile * kTileBytes;
    const int bytes = bytes_of_tile(tile, part.size);
    int size = 0;
    if (job.header.length > 0) std::memcpy(&size, part.code + 4 * tile, sizeof size);
    if (size == bytes) {
      std::copy_n(part.code + offset, bytes, newest);
    } else if (size > 0) {
      decode(part.code + offset, bytes, newest);
    }
    if (newest != values) std::copy_n(newest, bytes, values);
    job.sums[tile] = vectorised<tile_checksum>(part.values, tile, bytes);
    offset += size;
  }
}

}  // namespace lockstep::comm::copies
