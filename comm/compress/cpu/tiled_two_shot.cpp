#include "comm/compress/cpu/tiled_two_shot.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "core/round_up.h"

namespace lockstep::comm {
namespace {

constexpr std::int64_t kPayloadAlignment = 64;

}  // namespace

TiledTwoShot::TiledTwoShot(const HostCodec& codec, std::vector<Range> chunks, int rank)
    : codec_(codec), chunks_(std::move(chunks)), rank_(static_cast<std::size_t>(rank)) {}

void TiledTwoShot::run(const Step& step, FlatSpan scratch, Collectives& collectives,
                       const std::function<void(Phase)>& mark, Stream& stream) {
  const std::int64_t longest = std::ranges::max(chunks_, {}, &Range::count).count;
  static const char* env = getenv("SEG");
  const std::int64_t length = env ? atol(env) * 1024 : longest;
  for (std::int64_t offset = 0; offset < longest; offset += length) {
    const auto now = std::make_shared<const Segment>(segment(offset, length, scratch));
    std::vector<Send> values, means;
    std::vector<Recv> their_values, their_means;
    for (std::size_t peer = 0; peer < chunks_.size(); ++peer) {
      if (peer == rank_) continue;
      values.push_back({static_cast<int>(peer), now->owners[peer]});
      their_values.push_back({static_cast<int>(peer), now->senders[peer]});
      means.push_back({static_cast<int>(peer), now->owners[rank_]});
      their_means.push_back({static_cast<int>(peer), now->owners[peer]});
    }
    stream.host([this, step, now] { encode_others(step, *now); });
    mark(Phase::encode);
    collectives.exchange(values, their_values, stream);
    mark(Phase::wire);
    stream.host([this, step, now] { reduce_own(step, *now); });
    mark(Phase::encode);
    collectives.exchange(means, their_means, stream);
    mark(Phase::wire);
    stream.host([this, step, now] { decode_others(step, *now); });
    mark(Phase::decode);
  }
}

TiledTwoShot::Segment TiledTwoShot::segment(std::int64_t offset, std::int64_t length, FlatSpan scratch) {
  const auto ranks = std::ssize(chunks_);
  const std::int64_t longest = std::min(length, std::ranges::max(chunks_, {}, &Range::count).count);
  const std::int64_t room = round_up(codec_.payload(longest), kPayloadAlignment);
  FlatSpan wire{scratch.data, static_cast<std::int64_t>(scratch.bytes()), Dtype::u8};
  if (wire.count < 2 * ranks * room) {
    if (wire_.span.count == 0) wire_ = make_array(Device{}, Dtype::u8, 2 * ranks * room);
    wire = wire_.span;
  }
  Segment made{.offset = offset};
  for (const Range& chunk : chunks_)
    made.parts.push_back({chunk.first + offset, std::clamp<std::int64_t>(chunk.count - offset, 0, length)});
  for (const Range& part : made.parts) {
    const std::int64_t at = 2 * room * std::ssize(made.owners);
    made.owners.push_back(wire.part(at, codec_.payload(part.count)));
    made.senders.push_back(wire.part(at + room, codec_.payload(made.parts[rank_].count)));
  }
  return made;
}

void TiledTwoShot::encode_others(const Step& step, const Segment& segment) const {
  alignas(64) float values[kTileValues], sent[kTileValues];
  for (std::size_t owner = 0; owner < chunks_.size(); ++owner) {
    if (owner == rank_) continue;
    const Range part = segment.parts[owner];
    const Payload payload{segment.owners[owner].data, part.count};
    const std::uint32_t key = step.chunk_key + static_cast<std::uint32_t>(owner);
    for_tiles({0, part.count}, [&](Range tile) {
      const Range packed{part.first + tile.first, tile.count};
      step.tiles.pack(packed, values);
      codec_.encode_part(values, tile, payload, {key, segment.offset + tile.first});
      if (step.tiles.residual == nullptr) return;
      codec_.decode_part(payload, tile, sent, Codec::Into::replace);
      step.tiles.keep(packed, values, sent);
    });
  }
}

void TiledTwoShot::reduce_own(const Step& step, const Segment& segment) const {
  alignas(64) float mean[kTileValues], sent[kTileValues];
  const Range part = segment.parts[rank_];
  const Payload payload{segment.owners[rank_].data, part.count};
  for_tiles({0, part.count}, [&](Range tile) {
    const Range packed{part.first + tile.first, tile.count};
    const std::int64_t in_chunk = segment.offset + tile.first;
    sum_tile(step, segment, tile, mean);
    scale_tile(mean, mean, 1.0f / static_cast<float>(chunks_.size()), tile.count);
    if (step.owner_residual != nullptr) add_tile(step.owner_residual + in_chunk, mean, tile.count);
    codec_.encode_part(mean, tile, payload, {step.owner_key, in_chunk});
    codec_.decode_part(payload, tile, sent, Codec::Into::replace);
    if (step.owner_residual != nullptr) {
      subtract_tile(mean, sent, step.owner_residual + in_chunk, tile.count);
      step.tiles.clear_voids(packed, step.owner_residual + in_chunk);
    }
    step.tiles.unpack(packed, sent);
  });
}

/// What all ranks send of a tile of this rank's part, added in rank order.
void TiledTwoShot::sum_tile(const Step& step, const Segment& segment, Range tile, float* sum) const {
  alignas(64) float values[kTileValues], later[kTileValues];
  const Range part = segment.parts[rank_];
  const Range packed{part.first + tile.first, tile.count}, whole{0, tile.count};
  const Payload own{segment.senders[rank_].data, tile.count};
  const std::uint32_t key = step.chunk_key + static_cast<std::uint32_t>(rank_);
  const bool starts = rank_ < 2;  // the first two terms of a sum commute
  float* sent = starts ? sum : later;
  step.tiles.pack(packed, values);
  codec_.encode_part(values, whole, own, {key, segment.offset + tile.first});
  codec_.decode_part(own, whole, sent, Codec::Into::replace);
  if (step.tiles.residual != nullptr) step.tiles.keep(packed, values, sent);
  for (std::size_t sender = 0; sender < chunks_.size(); ++sender) {
    const auto into = sender == 0 && !starts ? Codec::Into::replace : Codec::Into::add;
    if (sender != rank_)
      codec_.decode_part({segment.senders[sender].data, part.count}, tile, sum, into);
    else if (!starts)
      add_tile(sent, sum, tile.count);
  }
}

void TiledTwoShot::decode_others(const Step& step, const Segment& segment) const {
  alignas(64) float mean[kTileValues];
  for (std::size_t owner = 0; owner < chunks_.size(); ++owner) {
    if (owner == rank_) continue;
    const Range part = segment.parts[owner];
    for_tiles({0, part.count}, [&](Range tile) {
      codec_.decode_part({segment.owners[owner].data, part.count}, tile, mean, Codec::Into::replace);
      step.tiles.unpack({part.first + tile.first, tile.count}, mean);
    });
  }
}

}  // namespace lockstep::comm
