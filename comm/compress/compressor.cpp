#include "comm/compress/compressor.h"

#include <algorithm>
#include <string>

#include "comm/compress/cpu/tiles.h"
#include "comm/compress/sparse.h"
#include "core/error.h"
#include "core/random.h"
#include "core/round_up.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

/// The places of `slot`'s stored elements that stand for no canonical element.
std::vector<std::int64_t> padding_of(const Slot& slot) {
  std::vector<std::int64_t> places;
  if (!slot.storage || slot.stored_count == slot.shape.count()) return places;
  const std::vector<float> ones(static_cast<std::size_t>(slot.shape.count()), 1.0f);
  std::vector<float> stored(static_cast<std::size_t>(slot.stored_count));
  slot.storage->to_storage(ones, stored);
  for (std::size_t i = 0; i < stored.size(); ++i) {
    if (stored[i] == 0) places.push_back(static_cast<std::int64_t>(i));
  }
  return places;
}

/// The slot as it lies in the packed array.
Slot packed_slot(const Piece& piece) {
  Slot slot = *piece.slot;
  slot.offset = piece.first;
  return slot;
}

}  // namespace

Group make_group(int bucket, const std::vector<const Slot*>& slots, std::int64_t alignment) {
  Group group{.bucket = bucket, .pieces = {}, .count = 0};
  for (const Slot* slot : slots) {
    group.count = round_up(group.count, alignment);
    group.pieces.push_back({slot, group.count, padding_of(*slot)});
    group.count += round_up(slot->stored_count, kSlotAlignment);
  }
  if (group.count >= std::int64_t{1} << 31)
    throw Error(Fault::config, "a bucket of 2^31 elements or more cannot be compressed",
                "lower exchange.bucket_mib");
  return group;
}

Compressor::Compressor(const CompressorContext& context, bool feedback)
    : context_(context), kernels_(compress_kernels(context.device)), feedback_(feedback) {
  if (feedback) residual_ = RevertibleState(context.accepted, Dtype::f32, context.group.count);
  voids_ = voids_in({0, context.group.count});
}

FlatArray Compressor::voids_in(Range part) const {
  std::vector<std::int32_t> inside;
  for (const std::int32_t place : voids_of(group())) {
    if (place >= part.first && place < part.first + part.count)
      inside.push_back(place - static_cast<std::int32_t>(part.first));
  }
  FlatArray voids = make_array(context_.device, Dtype::i32, static_cast<std::int64_t>(inside.size()));
  if (!inside.empty()) copy_from_host(inside.data(), voids.span);
  return voids;
}

FlatArray Compressor::bytes(std::int64_t count) const {
  return make_array(context_.device, Dtype::u8, count);
}
FlatArray Compressor::floats(std::int64_t count) const {
  return make_array(context_.device, Dtype::f32, count);
}

std::uint32_t Compressor::key(const Turn& turn, std::string_view purpose, int rank) const {
  const std::uint64_t place =
      static_cast<std::uint64_t>(context_.group.bucket) << 32 | static_cast<std::uint32_t>(rank);
  const RandomSource source(context_.seed + name_hash(purpose), "compress",
                            static_cast<std::uint64_t>(turn.numbers.step));
  return source.bits(place);
}

void Compressor::commit_or_restore(Stream& stream) {
  residual_.commit_or_restore(stream);
  commit_or_restore_more(stream);
}

void Compressor::exchange(FlatSpan gradients, FlatSpan scratch, const StepNumbers& numbers,
                          FlatSpan nonfinite, Collectives& collectives, Stream& stream) {
  clock_.start(stream);
  if (!feedback_ && average_in_place(gradients, nonfinite, stream)) return mark(Phase::decode, stream);
  const std::int64_t count = group().count;
  const FlatSpan mean = scratch.part(0, count);
  const FlatSpan values = feedback_ ? residual_.current() : scratch.part(count, count);
  const Units unit = units(numbers);
  const Turn turn{numbers, values, mean, collectives, stream};
  const bool on_host = context_.device.kind == DeviceKind::cpu;
  if (on_host && unit.in != 0 && average_tiles(tiles_of(gradients, unit, nonfinite), turn)) return;
  commit_or_restore_more(stream);
  pack(gradients, values, unit.in, nonfinite, stream);
  if (unit.in == 0) {  // a rate of 0: nothing to move by
    vector::fill(mean, 0, stream);
    unpack(mean, gradients, 1, stream);
    return;
  }
  average(turn);
  if (feedback_) kernels_.clear_at(values, voids_.span, stream);
  if (feedback_ && context_.residual_decay < 1) vector::scale(context_.residual_decay, values, stream);
  unpack(mean, gradients, unit.out, stream);
  mark(Phase::decode, stream);
}

void Compressor::average_exactly(const Turn& turn) {
  vector::cast(turn.values, turn.mean, turn.stream);
  vector::fill(turn.values, 0, turn.stream);
  turn.collectives.sum(turn.mean, turn.stream, group().bucket);
  mark(Phase::wire, turn.stream);
  vector::scale(1.0f / static_cast<float>(context_.ranks), turn.mean, turn.stream);
}

std::int64_t Compressor::exact_bytes(const Schedule& schedule) const {
  return schedule.stated_cost(context_.rank, context_.ranks, group().count).elements * 4;
}

Compressor::Units Compressor::units(const StepNumbers& numbers) const {
  const auto ranks = static_cast<float>(context_.ranks);
  if (!feedback_) return {1, ranks};
  const float unit = numbers.rate * numbers.scale;
  return {unit * ranks, 1.0f / unit};
}

GroupTiles Compressor::tiles_of(FlatSpan gradients, Units unit, FlatSpan nonfinite) const {
  return {.group = &group(),
          .voids = voids_.span.as<std::int32_t>(),
          .gradients = gradients.as<float>().data(),
          .residual = residual_.current().as<float>().data(),
          .committed = residual_.committed().as<float>().data(),
          .accepted = feedback_ ? context_.accepted->span.as<std::int32_t>().data() : nullptr,
          .nonfinite = nonfinite.as<std::int64_t>().data(),
          .in = unit.in,
          .out = unit.out,
          .residual_decay = context_.residual_decay};
}

void Compressor::pack(FlatSpan gradients, FlatSpan values, float factor, FlatSpan nonfinite, Stream& stream) {
  for (const Piece& piece : group().pieces) {
    const std::int64_t length = piece.slot->stored_count;
    const FlatSpan gradient = gradients.part(piece.slot->offset, length);
    const FlatSpan value = values.part(piece.first, length);
    if (feedback_) {
      kernels_.add_residual(gradient, residual_.committed().part(piece.first, length), value, factor,
                            residual_.accepted()->span, nonfinite, stream);
    } else {
      kernels_.scaled(gradient, value, factor, nonfinite, stream);
    }
  }
  kernels_.clear_at(values, voids_.span, stream);
  kernels_.clear_if(values, nonfinite, stream);
}

void Compressor::unpack(FlatSpan mean, FlatSpan gradients, float factor, Stream& stream) {
  kernels_.clear_at(mean, voids_.span, stream);
  for (const Piece& piece : group().pieces) {
    const std::int64_t length = piece.slot->stored_count;
    kernels_.scaled(mean.part(piece.first, length), gradients.part(piece.slot->offset, length), factor, {},
                    stream);
  }
}

void Compressor::save(StateWriter& writer) const {
  if (feedback_) save_pieces(writer.scope("residual"), residual());
  save_owner(writer);
  save_more(writer);
}

void Compressor::save_pieces(StateWriter writer, FlatSpan packed) const {
  for (const Piece& piece : group().pieces)
    writer.floats(piece.slot->name, piece.slot->shape, read_slot(packed_slot(piece), packed));
}

void Compressor::load_pieces(const StateReader& reader, RevertibleState& state, float share) const {
  for (const Piece& piece : group().pieces) load_piece(piece, reader, state, share);
}

void Compressor::load_piece(const Piece& piece, const StateReader& reader, RevertibleState& state,
                            float share) const {
  const Slot slot = packed_slot(piece);
  if (!reader.has(slot.name)) return;
  const std::vector<float> saved = reader.floats(slot.name, slot.shape);
  std::vector<float> values = read_slot(slot, state.committed());
  for (std::size_t i = 0; i < saved.size(); ++i) values[i] += share * saved[i];
  write_slot(slot, state.committed(), values);
  write_slot(slot, state.current(), values);
}

/// Who keeps residuals of first moments saves those moments too, and nobody else saves both.
bool Compressor::other_units(const StateReader& reader, const Piece& piece) const {
  const std::string& slot = piece.slot->name;
  if (!feedback_ || !reader.scope("residual").has(slot)) return false;
  return reader.scope("moment").has(slot) != (momentum() != MomentumKind::none);
}

bool Compressor::other_units(const StateReader& reader) const {
  return std::any_of(group().pieces.begin(), group().pieces.end(),
                     [&](const Piece& piece) { return other_units(reader, piece); });
}

FlatSpan Compressor::residual() const noexcept { return feedback_ ? residual_.valid_copy() : FlatSpan{}; }

/// The owner's chunk, spread over the slots that it meets.
void Compressor::save_owner(StateWriter& writer) const {
  const FlatSpan owned = owner_residual();
  if (owned.count == 0) return;
  const FlatArray whole = make_array(context_.device, Dtype::f32, group().count);
  std::vector<float> host(static_cast<std::size_t>(owned.count));
  copy_to_host(owned, host.data());
  copy_from_host(host.data(), whole.span.part(owner_first(), owned.count));
  StateWriter owner = writer.scope("owner");
  for (const Piece& piece : group().pieces) {
    const bool meets =
        piece.first < owner_first() + owned.count && piece.first + piece.slot->stored_count > owner_first();
    if (meets) owner.floats(piece.slot->name, piece.slot->shape, read_slot(packed_slot(piece), whole.span));
  }
}

void Compressor::load(const StateReader& reader) {
  if (feedback_) {
    load_pieces(reader.scope("residual"), residual_, 1);
    load_owner(reader.scope("owner"));
  }
  load_more(reader);
}

/// Chunks are ranges in storage order, which depends on the device and the version. Elements that this rank
/// no longer owns move to its own residual, scaled so that the mean over ranks keeps them.
void Compressor::load_owner(const StateReader& owner) {
  const std::span pieces(group().pieces);
  if (std::ranges::none_of(pieces, [&](const Piece& piece) { return owner.has(piece.slot->name); })) return;
  std::vector<float> whole(static_cast<std::size_t>(group().count));
  for (const Piece& piece : pieces) {
    const Slot slot = packed_slot(piece);
    if (owner.has(slot.name))
      write_slot(slot, {whole.data(), group().count, Dtype::f32, Device{}},
                 owner.floats(slot.name, slot.shape));
  }
  const std::span owned = std::span(whole).subspan(static_cast<std::size_t>(owner_first()),
                                                   static_cast<std::size_t>(owner_residual().count));
  if (!owned.empty()) restore_owner(owned);
  std::ranges::fill(owned, 0.0F);
  if (std::ranges::all_of(whole, [](float value) { return value == 0; })) return;
  std::vector<float> residual(whole.size());
  copy_to_host(residual_.committed(), residual.data());
  for (std::size_t i = 0; i < whole.size(); ++i) residual[i] += static_cast<float>(context_.ranks) * whole[i];
  copy_from_host(residual.data(), residual_.committed());
  copy_from_host(residual.data(), residual_.current());
}

void Compressor::carry(const StateReader& reader, float share) {
  for (const Piece& piece : group().pieces) {
    if (!feedback_ || other_units(reader, piece)) continue;
    load_piece(piece, reader.scope("residual"), residual_, share);
    load_piece(piece, reader.scope("owner"), residual_, 1);
  }
  carry_more(reader, share);
}

}  // namespace lockstep::comm
