// A codec on the host. Besides enqueuing whole arrays, it can encode and decode a part of a payload at once,
// so that a caller can take one tile through several stages while it is in the cache.
#pragma once

#include <cstdint>

#include "comm/allreduce/schedule.h"
#include "comm/compress/codec.h"

namespace lockstep::comm {

/// Values that go through all stages together: whole blocks of every codec, and a few tiles fit the L1 cache.
inline constexpr std::int64_t kTileValues = 1024;

/// The payload of `count` values.
struct Payload {
  void* bytes = nullptr;
  std::int64_t count = 0;
};

/// The random numbers of stochastic rounding: those of `key`, from index `first` on.
struct Draws {
  std::uint32_t key = 0;
  std::int64_t first = 0;
};

class HostCodec : public Codec {
 public:
  /// Writes the values `part` of the payload, which start a block, from x[0, part.count).
  virtual void encode_part(const float* x, Range part, Payload wire, Draws draws) const = 0;
  /// out[0, part.count) = or += the values `part` of the payload, which start a block.
  virtual void decode_part(Payload wire, Range part, float* out, Into into) const = 0;

  void encode(FlatSpan values, FlatSpan wire, FlatSpan residual, std::uint32_t key,
              Stream& stream) const final;
  void decode(FlatSpan wire, FlatSpan out, Into into, Stream& stream) const final;
};

/// Calls visit(tile) for consecutive tiles of `range`.
template <class Visit>
void for_tiles(Range range, Visit&& visit) {
  for (std::int64_t done = 0; done < range.count; done += kTileValues)
    visit(Range{range.first + done, std::min(kTileValues, range.count - done)});
}

}  // namespace lockstep::comm
