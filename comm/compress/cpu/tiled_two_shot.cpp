#include "comm/compress/cpu/tiled_two_shot.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "core/round_up.h"

namespace lockstep::comm {
namespace {

constexpr std::int64_t kTiledWireAlignment = 64;

}  // namespace

TiledTwoShot::TiledTwoShot(const HostCodec& codec, std::vector<Range> chunks, int rank)
    : codec_(codec), chunks_(std::move(chunks)), rank_(static_cast<std::size_t>(rank)) {}

void TiledTwoShot::run(const Step& step, FlatSpan scratch, Collectives& collectives,
                       const std::function<void(Phase)>& mark, Stream& stream) {
  const auto wires = std::make_shared<const Wires>(wires_in(scratch));
  std::vector<Send> values, means;
  std::vector<Recv> their_values, their_means;
  for (std::size_t index = 0; index < chunks_.size(); ++index) {
    const auto peer = static_cast<int>(index);
    if (index != rank_ && chunks_[index].count > 0) {
      values.push_back({peer, wires->owners[index]});
      their_means.push_back({peer, wires->owners[index]});
    }
    if (index != rank_ && chunks_[rank_].count > 0) {
      their_values.push_back({peer, wires->senders[index]});
      means.push_back({peer, wires->owners[rank_]});
    }
  }
  stream.host([this, step, wires] { encode_others(step, *wires); });
  mark(Phase::encode);
  collectives.exchange(values, their_values, stream);
  mark(Phase::wire);
  stream.host([this, step, wires] { reduce_own(step, *wires); });
  mark(Phase::encode);
  collectives.exchange(means, their_means, stream);
  mark(Phase::wire);
  stream.host([this, step, wires] { decode_others(step, *wires); });
  mark(Phase::decode);
}

TiledTwoShot::Wires TiledTwoShot::wires_in(FlatSpan scratch) {
  const auto ranks = std::ssize(chunks_);
  const std::int64_t longest = std::ranges::max(chunks_, {}, &Range::count).count;
  const std::int64_t room = round_up(codec_.payload(longest), kTiledWireAlignment);
  FlatSpan wire{scratch.data, static_cast<std::int64_t>(scratch.bytes()), Dtype::u8};
  if (wire.count < 2 * ranks * room) {
    if (wire_.span.count == 0) wire_ = make_array(Device{}, Dtype::u8, 2 * ranks * room);
    wire = wire_.span;
  }
  Wires made;
  for (const Range& chunk : chunks_) {
    const std::int64_t at = 2 * room * std::ssize(made.owners);
    made.owners.push_back(wire.part(at, codec_.payload(chunk.count)));
    made.senders.push_back(wire.part(at + room, codec_.payload(chunks_[rank_].count)));
  }
  return made;
}

void TiledTwoShot::encode_others(const Step& step, const Wires& wires) const {
  alignas(64) float values[kTileValues], sent[kTileValues];
  for (std::size_t owner = 0; owner < chunks_.size(); ++owner) {
    if (owner == rank_) continue;
    const Range chunk = chunks_[owner];
    const Payload payload{wires.owners[owner].data, chunk.count};
    const std::uint32_t key = step.chunk_key + static_cast<std::uint32_t>(owner);
    for_tiles({0, chunk.count}, [&](Range tile) {
      const Range packed{chunk.first + tile.first, tile.count};
      step.tiles.pack(packed, values);
      codec_.encode_part(values, tile, payload, {key, tile.first});
      if (step.tiles.residual == nullptr) return;
      codec_.decode_part(payload, tile, sent, Codec::Into::replace);
      step.tiles.keep(packed, values, sent);
    });
  }
}

void TiledTwoShot::reduce_own(const Step& step, const Wires& wires) const {
  alignas(64) float mean[kTileValues], sent[kTileValues];
  const Range chunk = chunks_[rank_];
  const Payload payload{wires.owners[rank_].data, chunk.count};
  for_tiles({0, chunk.count}, [&](Range tile) {
    const Range packed{chunk.first + tile.first, tile.count};
    sum_tile(step, wires, tile, mean);
    scale_tile(mean, mean, 1.0f / static_cast<float>(chunks_.size()), tile.count);
    if (step.owner_residual != nullptr) {
      float* committed = step.owner_committed + tile.first;
      if (*step.tiles.accepted != 0) std::copy_n(step.owner_residual + tile.first, tile.count, committed);
      add_tile(committed, mean, tile.count);
    }
    codec_.encode_part(mean, tile, payload, {step.owner_key, tile.first});
    codec_.decode_part(payload, tile, sent, Codec::Into::replace);
    if (step.owner_residual != nullptr) {
      subtract_tile(mean, sent, step.owner_residual + tile.first, tile.count);
      step.tiles.clear_voids(packed, step.owner_residual + tile.first);
    }
    step.tiles.unpack(packed, sent);
  });
}

/// What all ranks send of a tile of this rank's chunk, added in rank order.
void TiledTwoShot::sum_tile(const Step& step, const Wires& wires, Range tile, float* sum) const {
  alignas(64) float values[kTileValues], later[kTileValues];
  const Range chunk = chunks_[rank_];
  const Range packed{chunk.first + tile.first, tile.count}, whole{0, tile.count};
  const Payload own{wires.senders[rank_].data, tile.count};
  const std::uint32_t key = step.chunk_key + static_cast<std::uint32_t>(rank_);
  const bool starts = rank_ < 2;  // the first two terms of a sum commute
  float* sent = starts ? sum : later;
  step.tiles.pack(packed, values);
  codec_.encode_part(values, whole, own, {key, tile.first});
  codec_.decode_part(own, whole, sent, Codec::Into::replace);
  if (step.tiles.residual != nullptr) step.tiles.keep(packed, values, sent);
  for (std::size_t sender = 0; sender < chunks_.size(); ++sender) {
    const auto into = sender == 0 && !starts ? Codec::Into::replace : Codec::Into::add;
    if (sender != rank_)
      codec_.decode_part({wires.senders[sender].data, chunk.count}, tile, sum, into);
    else if (!starts)
      add_tile(sent, sum, tile.count);
  }
}

void TiledTwoShot::decode_others(const Step& step, const Wires& wires) const {
  alignas(64) float mean[kTileValues];
  for (std::size_t owner = 0; owner < chunks_.size(); ++owner) {
    if (owner == rank_) continue;
    const Range chunk = chunks_[owner];
    for_tiles({0, chunk.count}, [&](Range tile) {
      codec_.decode_part({wires.owners[owner].data, chunk.count}, tile, mean, Codec::Into::replace);
      step.tiles.unpack({chunk.first + tile.first, tile.count}, mean);
    });
  }
}

}  // namespace lockstep::comm
