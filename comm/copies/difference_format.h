// A lossless code for the difference between two versions of an array of weights. CPUs (host_codec.h) and
// GPUs (difference_kernels.cuh) share this definition, and write the same bytes.
//
// The array is read as unsigned *words* of 2 or 4 bytes, so every bit pattern survives. It is cut into
// *tiles* of 32 KiB, which are coded independently, and a tile into *rows* of 64 words, one for each *lane*.
//
// A word's *delta* is new - old in zigzag form. An optimizer moves all weights of a tile by about the same
// amount, so a delta has about `pivot - exponent` bits, where the exponent is that of the old weight. That
// is the parameter of the delta's Rice code. Each lane collects its codes in a *state* of two words, and
// moves a full word to the tile's *stream*. As in interleaved rANS (Giesen, 2014), the decoder takes the rows
// in reverse, and then needs a word exactly where the encoder has written one.
//
// The code of an array is empty if nothing has changed. Otherwise it is a *directory* with the size of each
// tile's code, followed by those codes. A tile's code is empty, or the new words themselves if its size is
// that of the tile, or else a TileHeader and the stream.
#pragma once

#include <cstdint>

#include "core/inline.h"

namespace lockstep::comm::copies {

inline constexpr int kBlockBytes = 256;  ///< the size of an array is a multiple of this
inline constexpr int kTileBytes = 32768, kLanes = 64, kMostRows = kTileBytes / (2 * kLanes);
inline constexpr int kSamples = 128, kPivots = 32;  ///< each candidate for the pivot is tried on each sample

/// Each part of a code begins at a multiple of 8 bytes.
LOCKSTEP_INLINE constexpr std::int64_t aligned(std::int64_t bytes) { return (bytes + 7) / 8 * 8; }
LOCKSTEP_INLINE constexpr std::int64_t tiles_in(std::int64_t bytes) {
  return (bytes + kTileBytes - 1) / kTileBytes;
}
LOCKSTEP_INLINE constexpr int bytes_of_tile(std::int64_t tile, std::int64_t bytes) {
  const std::int64_t rest = bytes - tile * kTileBytes;
  return static_cast<int>(rest < kTileBytes ? rest : kTileBytes);
}
LOCKSTEP_INLINE constexpr std::int64_t directory_bytes(std::int64_t bytes) {
  return aligned(4 * tiles_in(bytes));
}
/// Returns the size of the code in which no tile has shrunk.
LOCKSTEP_INLINE constexpr std::int64_t longest_code(std::int64_t bytes) {
  return directory_bytes(bytes) + bytes;
}

/// An array's checksum is the sum of this term over its 8-byte chunks. It is the inner loop of XXH3, with a
/// key that depends on the position.
LOCKSTEP_INLINE constexpr std::uint64_t checksum_term(std::uint64_t chunk, std::uint64_t index) {
  constexpr std::uint64_t kKeyStep = 0x9e3779b97f4a7c15;  // 2^64 over the golden ratio
  const std::uint64_t keyed = chunk ^ (index + 1) * kKeyStep;
  return chunk + (keyed & 0xFFFFFFFF) * (keyed >> 32);
}

/// The values on which the code works: single words. avx2_lanes.h has vectors of them.
template <class Word>
struct OneLane {
  using Value = Word;
  using Condition = bool;
  static constexpr int kCount = 1, kBits = 8 * sizeof(Word);

  // The shifts are shorter than a word. Saying so lets the compiler vectorise them without widening.
  LOCKSTEP_INLINE static constexpr Word left(Word x, int bits) {
    return static_cast<Word>(x << (bits & (kBits - 1)));
  }
  LOCKSTEP_INLINE static constexpr Word right(Word x, int bits) {
    return static_cast<Word>(x >> (bits & (kBits - 1)));
  }

  LOCKSTEP_INLINE static Word load(const Word* words) { return *words; }
  LOCKSTEP_INLINE static void store(Word value, Word* words) { *words = value; }
  LOCKSTEP_INLINE static void store_flags(bool condition, std::uint8_t* flags) {
    *flags = condition ? 0xFF : 0;
  }
  LOCKSTEP_INLINE static Word sum(Word value) { return value; }
};

/// The code of words. All arithmetic is that of a word, so that a CPU's vector holds many lanes.
template <class WordType, int kMantissaBits, class LanesType = OneLane<WordType>>
struct Rice {
  using Word = WordType;
  using Lanes = LanesType;
  using Value = typename Lanes::Value;
  using Condition = typename Lanes::Condition;
  template <class OtherLanes>
  using With = Rice<Word, kMantissaBits, OtherLanes>;
  static constexpr int kBits = 8 * sizeof(Word), kRowBytes = kLanes * sizeof(Word);
  static constexpr Word kLongestUnary = 8, kMostPlainBits = kBits - 5;

  struct TileHeader {
    std::int32_t pivot;
    std::int32_t words;                  ///< of the stream
    std::uint32_t rows[kMostRows / 32];  ///< a bit for each row with a change; the others have no code
    Word low[kLanes], high[kLanes];      ///< the states after the last row
  };

  /// Returns this word in all lanes.
  LOCKSTEP_INLINE static constexpr Value all(Word word) { return static_cast<Value>(Value{} + word); }

  /// A word's code, with the first bit lowest. That of an *escape* says that the stream has the new word.
  struct Symbol {
    Value bits, length;
    Condition is_escape;
  };

  /// The newest symbol is in the lowest bits. Between two rows, `high` is never 0.
  struct State {
    Value low = all(0), high = all(1);
  };

  template <class Bits>
  LOCKSTEP_INLINE static constexpr Value left(Value x, Bits bits) {
    return Lanes::left(x, bits);
  }
  template <class Bits>
  LOCKSTEP_INLINE static constexpr Value right(Value x, Bits bits) {
    return Lanes::right(x, bits);
  }

  LOCKSTEP_INLINE static constexpr int code_bytes(int stream_words) {
    return static_cast<int>(aligned(sizeof(TileHeader) + sizeof(Word) * static_cast<unsigned>(stream_words)));
  }

  LOCKSTEP_INLINE static constexpr Value delta_of(Value now, Value old) {
    const Value change = now - old;
    return left(change, 1) ^ static_cast<Value>(0 - right(change, kBits - 1));
  }
  LOCKSTEP_INLINE static constexpr Value changed_by(Value delta, Value old) {
    return old + (right(delta, 1) ^ static_cast<Value>(0 - (delta & 1)));
  }
  LOCKSTEP_INLINE static constexpr Value exponent_of(Value word) {
    return right(left(word, 1), kMantissaBits + 1);
  }
  /// Returns the Rice parameter. A zero, such as padding or a pruned weight, usually stays zero.
  LOCKSTEP_INLINE static constexpr Value plain_bits(Value pivot, Value exponent) {
    const Value bits = (pivot < exponent ? exponent : pivot) - exponent;
    const Value most = exponent == 0 ? all(0) : all(kMostPlainBits);
    return bits < most ? bits : most;
  }
  /// Returns the quotient from which on a delta escapes, so that each symbol is shorter than a word.
  LOCKSTEP_INLINE static constexpr Value unary_limit(Value plain) {
    const Value room = kBits - 1 - plain;
    return room < kLongestUnary ? room : all(kLongestUnary);
  }

  /// The quotient is coded as that many zeros and a one, and the remainder follows.
  LOCKSTEP_INLINE static constexpr Symbol symbol_of(Value delta, Value plain) {
    const Value quotient = right(delta, plain), limit = unary_limit(plain);
    const Value bits = left(left(delta - left(quotient, plain), 1) | 1, quotient),
                length = quotient + 1 + plain;
    const Condition is_escape = quotient >= limit;
    return {is_escape ? Value{} : bits, is_escape ? limit : length, is_escape};
  }
  /// Reads the symbol in the lowest bits of a word. Its `bits` are the delta, unless it is an escape.
  LOCKSTEP_INLINE static constexpr Symbol read_symbol(Value low, Value plain) {
    // Counts the trailing zeros of a byte as a population count, for which AVX2 has no instruction.
    const Value zeros = (low - 1) & ~low & 0xFF, pairs = zeros - (right(zeros, 1) & 0x55);
    const Value fours = (pairs & 0x33) + (right(pairs, 2) & 0x33),
                quotient = (fours + right(fours, 4)) & 0x0F;
    const Value remainder = right(low, quotient + 1) & static_cast<Value>(left(all(1), plain) - 1);
    const Value limit = unary_limit(plain), length = quotient + 1 + plain;
    const Condition is_escape = quotient >= limit;
    return {static_cast<Value>(left(quotient, plain) | remainder), is_escape ? limit : length, is_escape};
  }

  /// Returns whether `low` must move to the stream before a symbol is added.
  LOCKSTEP_INLINE static constexpr Condition is_full(State state, Value length) {
    return right(state.high, kBits - length) != 0;
  }
  /// Returns the state with a symbol added, and without `low` if it was full.
  LOCKSTEP_INLINE static constexpr State pushed(State state, Symbol symbol) {
    const Condition moves = is_full(state, symbol.length);
    const Value low = moves ? state.high : state.low, high = moves ? Value{} : state.high;
    return {static_cast<Value>(left(low, symbol.length) | symbol.bits),
            static_cast<Value>(left(high, symbol.length) | right(low, kBits - symbol.length))};
  }
  /// Returns the state without its newest symbol. If its `high` is then 0, it needs refilled().
  LOCKSTEP_INLINE static constexpr State popped(State state, Value length) {
    return {static_cast<Value>(right(state.low, length) | left(state.high, kBits - length)),
            right(state.high, length)};
  }
  LOCKSTEP_INLINE static constexpr State refilled(State state, Value word) {
    return {state.high == 0 ? word : state.low, state.high == 0 ? state.low : state.high};
  }

  /// The deltas and the old exponents from which the encoder estimates a tile's pivot.
  struct Samples {
    Word deltas[kSamples], exponents[kSamples];
  };
  /// Takes one sample. They are spread over the `count` changed `rows`, and over the lanes.
  LOCKSTEP_INLINE static void take_sample(int sample, const Word* now, const Word* old,
                                          const std::uint8_t* rows, int count, Samples& samples) {
    const int word = rows[sample * count / kSamples] * kLanes + sample * 37 % kLanes;
    samples.deltas[sample] = With<OneLane<Word>>::delta_of(now[word], old[word]);
    samples.exponents[sample] = With<OneLane<Word>>::exponent_of(old[word]);
  }
  /// Returns the least candidate for the pivot. Updates of bf16 weights are often far below the last place.
  LOCKSTEP_INLINE static int first_pivot(const Samples& samples) {
    constexpr Word kBelowLargest = kBits == 16 ? 14 : 6;
    Word largest = kBelowLargest;
    for (const Word each : samples.exponents) largest = each < largest ? largest : each;
    return static_cast<int>(largest - kBelowLargest);
  }
  /// Returns kPivots * the bits of the samples + `candidate`, so that the least value names the best one.
  LOCKSTEP_INLINE static int ranked_cost(const Samples& samples, int first, int candidate) {
    const Value pivot = all(static_cast<Word>(first + candidate));
    Value bits = {};
    for (int i = 0; i < kSamples; i += Lanes::kCount) {
      const Value plain = plain_bits(pivot, Lanes::load(samples.exponents + i));
      Symbol symbol = symbol_of(Lanes::load(samples.deltas + i), plain);
      bits += static_cast<Value>(symbol.length + (symbol.is_escape ? all(kBits) : all(0)));
    }
    return static_cast<int>(Lanes::sum(bits)) * kPivots + candidate;
  }
};

/// How the words are read. Any layout restores any bits, but only the right one predicts their changes.
enum class Layout : std::int32_t { bf16, f16, f32 };

/// Returns work(code), where `code` is the Rice code of this layout.
template <class Work>
LOCKSTEP_INLINE auto with_code(Layout layout, Work work) {
  if (layout == Layout::bf16) return work(Rice<std::uint16_t, 7>());
  if (layout == Layout::f16) return work(Rice<std::uint16_t, 10>());
  return work(Rice<std::uint32_t, 23>());
}

}  // namespace lockstep::comm::copies
