// The host's loops of the normalised format (normalised.h). Zeros fill the last block of `count` values.
#pragma once

#include "comm/compress/codes.h"
#include "comm/compress/payload.h"

namespace lockstep::comm {

/// These run at once, so that a caller can take a tile through several of them while it is in the cache.
/// Encoding returns whether all values were finite. Updating first copies the old squares to `before`.
bool encode_normalised(const float* values, std::int64_t count, NormalisedBlocks all);
void decode_normalised(NormalisedBlocks all, float* out, std::int64_t count, Codec::Into into);
void update_squares(const float* sums, std::int64_t count, std::uint16_t* squares, std::uint16_t* before,
                    std::int32_t age);

/// See Kernels.
void cpu_encode_normalised(FlatSpan values, NormalisedBlocks blocks, Stream& stream);
void cpu_decode_normalised(NormalisedBlocks blocks, FlatSpan out, Codec::Into into, Stream& stream);

}  // namespace lockstep::comm
