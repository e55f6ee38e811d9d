// Rows of the table of compressors, each defined in the file of its part, and what their message formats
// share.
#pragma once

#include "comm/compress/compressor.h"
#include "core/round_up.h"

namespace lockstep::comm {

extern const CompressorRegistry::Row kBf16, kFp16, kInt8Row, kInt4Row, kInt2Row, kQsgdRow, kEfSign,
    kNaturalRow;
extern const CompressorRegistry::Row kTopKRow, kSharedTopKRow, kRandomKRow, kPowerSgd, kSharedGrid, kSignVote,
    kDgc, kOneBitAdam;

/// Scaled signs.
[[nodiscard]] TensorFormat sign_format(const Options& settings, const Slot& slot);

[[nodiscard]] inline std::int64_t padded_count(const Slot& slot) {
  return round_up(slot.stored_count, kSlotAlignment);
}

/// `count` four-byte elements of a wire, from element `first`.
[[nodiscard]] inline FlatSpan wire_words(FlatSpan wire, Dtype dtype, std::int64_t first, std::int64_t count) {
  return {wire.at(4 * first), count, dtype, wire.device};
}

}  // namespace lockstep::comm
