// The two-shot exchange (two_shot.h) on the host, with the same bits and bytes. A tile goes from the
// gradients to the wire, and from the wire to the gradients, without leaving the L1 cache: each gradient is
// read once and written once. An owner's own payload never reaches memory.
#pragma once

#include <functional>
#include <vector>

#include "comm/compress/cpu/host_codec.h"
#include "comm/compress/cpu/tiles.h"

namespace lockstep::comm {

class TiledTwoShot {
 public:
  /// What differs from one exchange to the next.
  struct Step {
    GroupTiles tiles;
    float* owner_residual = nullptr;   ///< of this rank's chunk; null without error feedback
    float* owner_committed = nullptr;  ///< its other copy; the exchange commits or restores it
    std::uint32_t chunk_key = 0, owner_key = 0;
  };

  /// `chunks` by owner. The codec must outlive it.
  TiledTwoShot(const HostCodec& codec, std::vector<Range> chunks, int rank);

  /// Collective, enqueues. Payloads are kept in `scratch` if they fit.
  void run(const Step& step, FlatSpan scratch, Collectives& collectives,
           const std::function<void(Phase)>& mark, Stream& stream);

 private:
  /// Where the payloads of one exchange are stored.
  struct Wires {
    std::vector<FlatSpan> owners;   ///< by owner: what is sent to it, and then the mean that it returns
    std::vector<FlatSpan> senders;  ///< by sender: its payload of this rank's chunk
  };

  [[nodiscard]] Wires wires_in(FlatSpan scratch);
  void encode_others(const Step& step, const Wires& wires) const;
  void reduce_own(const Step& step, const Wires& wires) const;
  void sum_tile(const Step& step, const Wires& wires, Range tile, float* sum) const;
  void decode_others(const Step& step, const Wires& wires) const;

  const HostCodec& codec_;
  std::vector<Range> chunks_;
  std::size_t rank_;
  FlatArray wire_;  ///< only for groups so small that the padding of their blocks exceeds the scratch
};

}  // namespace lockstep::comm
