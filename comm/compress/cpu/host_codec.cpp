#include "comm/compress/cpu/host_codec.h"

#include "comm/compress/cpu/casts.h"
#include "comm/compress/cpu/tiles.h"

namespace lockstep::comm {

void HostCodec::encode(FlatSpan values, FlatSpan wire, FlatSpan residual, std::uint32_t key,
                       Stream& stream) const {
  stream.host([this, values, residual, key, payload = Payload{wire.data, values.count}] {
    alignas(64) float widened[kTileValues], sent[kTileValues];
    for_tiles({0, values.count}, [&](Range tile) {
      const bool halves = values.dtype != Dtype::f32;
      if (halves) bf16_loops.decode(values.at(tile.first), tile.count, widened, false);
      const float* x = halves ? widened : values.as<float>().data() + tile.first;
      encode_part(x, tile, payload, {key, tile.first});
      if (residual.count == 0) return;
      decode_part(payload, tile, sent, Into::replace);
      subtract_tile(x, sent, residual.as<float>().data() + tile.first, tile.count);
    });
  });
}

void HostCodec::decode(FlatSpan wire, FlatSpan out, Into into, Stream& stream) const {
  stream.host([this, wire, out, into] {
    decode_part({wire.data, out.count}, {0, out.count}, out.as<float>().data(), into);
  });
}

}  // namespace lockstep::comm
