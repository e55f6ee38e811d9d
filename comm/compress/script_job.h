// The argument of the fused kernels with which a script's gradients are encoded and decoded. CPUs run
// cpu/script_kernels.h, and GPUs cuda/script_kernels.cuh; both give the same bits.
//
// A *row* of a payload is the codes of a block of 256 values, and its scale. A byte of int4 is one code plus
// 16 times that of the value 128 places later. A block's residual is two rows of int8: that of the last
// finite step, and the next one. patterns/normalised.h describes the normalised format.
#pragma once

#include <cstdint>

#include "core/inline.h"

namespace lockstep::comm::script {

inline constexpr int kBlock = 256;
inline constexpr int kAlignment = 64;    // pieces start at multiples of this
inline constexpr int kMostPieces = 128;  // the arguments of a GPU's kernel have at most 4 KB
inline constexpr int kInt8Levels = 127;

enum class Element : std::int64_t { f32, f16, bf16 };

/// A tensor within the flat values. Zeros follow it up to the next piece.
struct Piece {
  void* data;
  std::int64_t first, count;
};

/// Each field has 8 bytes, so that python/lockstep/_run/compression/kernels.py packs it without padding.
struct Job {
  std::int64_t blocks, levels, rotates;
  /// Null without a running RMS. It and the next three are for the normalised format.
  std::uint16_t* squares;
  std::int64_t bits, received_bits, age;
  std::int8_t* payload;  ///< the result of encode, which is that of the values / `divisor`
  std::int64_t divisor;
  std::int8_t* residual;                ///< null without error feedback
  const std::int64_t *source, *target;  ///< the rows of a block's residual to read and to write: 0 or 1
  const std::int8_t* received;  ///< `copies` payloads to add up; without them, encode reads the pieces
  std::int64_t copies;
  Element element;
  std::int64_t piece_count;
  Piece pieces[kMostPieces];
};

LOCKSTEP_INLINE constexpr std::int64_t code_bytes(std::int64_t levels) {
  return levels == kInt8Levels ? kBlock : kBlock / 2;
}
LOCKSTEP_INLINE constexpr std::int64_t row_bytes(std::int64_t levels) { return code_bytes(levels) + 2; }

/// Returns the first (0) or the second (1) row of a block's residual.
LOCKSTEP_INLINE constexpr std::int8_t* residual_row(const Job& job, std::int64_t block, std::int64_t which) {
  return job.residual + (2 * block + which) * row_bytes(kInt8Levels);
}

}  // namespace lockstep::comm::script
