#include "comm/compress/cpu/tiles.h"

#include <algorithm>

#include "comm/compress/cpu/inline.h"
#include "core/cpu_dispatch.h"

namespace lockstep::comm {
namespace {

LOCKSTEP_HOT_LOOP std::int64_t scale_and_count(const float* from, float* to, float factor,
                                               std::int64_t count) {
  std::uint32_t bad = 0;
  LOCKSTEP_IVDEP
#pragma GCC unroll 4
  for (std::int64_t i = 0; i < count; ++i) {
    const float value = factor * from[i];
    bad += static_cast<std::uint32_t>(static_cast<std::int32_t>(magnitude_bits(value)) > 0x7f7fffff);
    to[i] = value;
  }
  return bad;
}

LOCKSTEP_HOT_LOOP void scale_values(const float* from, float* to, float factor, std::int64_t count) {
  LOCKSTEP_IVDEP
#pragma GCC unroll 4
  for (std::int64_t i = 0; i < count; ++i) to[i] = factor * from[i];
}

LOCKSTEP_HOT_LOOP void add_values(const float* from, float* to, std::int64_t count) {
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < count; ++i) to[i] += from[i];
}

LOCKSTEP_HOT_LOOP void subtract_values(const float* left, const float* right, float* to, std::int64_t count) {
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < count; ++i) to[i] = left[i] - right[i];
}

LOCKSTEP_HOT_LOOP std::int64_t add_and_commit(const float* gradient, float factor, const float* before,
                                              float* committed, float* values, std::int64_t count) {
  std::uint32_t bad = 0;
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < count; ++i) {
    const float rest = before[i];
    const float value = factor * gradient[i] + rest;
    bad += static_cast<std::uint32_t>(is_nonfinite(value));
    committed[i] = rest;
    values[i] = value;
  }
  return bad;
}

/// Calls visit(part, offset) for the part of each piece in `tile`; `offset` is its place in the flat array.
template <class Visit>
void for_pieces_in(const Group& group, Range tile, Visit&& visit) {
  const std::int64_t end = tile.first + tile.count;
  auto piece = std::ranges::upper_bound(group.pieces, tile.first, {}, &Piece::first) - 1;
  for (; piece != group.pieces.end() && piece->first < end; ++piece) {
    const std::int64_t first = std::max(tile.first, piece->first);
    const std::int64_t count = std::min(end, piece->first + piece->slot->stored_count) - first;
    if (count > 0) visit(Range{first, count}, piece->slot->offset + first - piece->first);
  }
}

}  // namespace

std::int64_t scale_tile(const float* from, float* to, float factor, std::int64_t count) {
  return vectorised<scale_and_count>(from, to, factor, count);
}
std::int64_t add_residual_tile(const float* gradient, float factor, const float* before, float* committed,
                               float* values, std::int64_t count) {
  return vectorised<add_and_commit>(gradient, factor, before, committed, values, count);
}
void add_tile(const float* from, float* to, std::int64_t count) { vectorised<add_values>(from, to, count); }
void subtract_tile(const float* left, const float* right, float* to, std::int64_t count) {
  vectorised<subtract_values>(left, right, to, count);
}

float* GroupTiles::in_place(Range tile) const {
  const Piece& piece = *(std::ranges::upper_bound(group->pieces, tile.first, {}, &Piece::first) - 1);
  const bool is_inside =
      piece.padding.empty() && tile.first + tile.count <= piece.first + piece.slot->stored_count;
  return is_inside ? gradients + piece.slot->offset + (tile.first - piece.first) : nullptr;
}

void GroupTiles::pack(Range tile, float* values) const {
  for_pieces_in(*group, tile, [&](Range part, std::int64_t offset) {
    float* to = values + (part.first - tile.first);
    if (residual == nullptr) {
      *nonfinite += scale_tile(gradients + offset, to, in, part.count);
      return;
    }
    const float* before = *accepted != 0 ? residual : committed;
    *nonfinite += vectorised<add_and_commit>(gradients + offset, in, before + part.first,
                                             committed + part.first, to, part.count);
  });
  clear_voids(tile, values);
  if (*nonfinite != 0) std::fill_n(values, tile.count, 0.0f);
}

void GroupTiles::keep(Range tile, const float* values, const float* sent) const {
  float* rest = residual + tile.first;
  subtract_tile(values, sent, rest, tile.count);
  clear_voids(tile, rest);
  if (residual_decay < 1) vectorised<scale_values>(rest, rest, residual_decay, tile.count);
}

void GroupTiles::unpack(Range tile, float* mean) const {
  clear_voids(tile, mean);
  for_pieces_in(*group, tile, [&](Range part, std::int64_t offset) {
    vectorised<scale_values>(mean + (part.first - tile.first), gradients + offset, out, part.count);
  });
}

void GroupTiles::clear_voids(Range tile, float* values) const {
  auto place = std::ranges::lower_bound(voids, tile.first);
  for (; place != voids.end() && *place < tile.first + tile.count; ++place) values[*place - tile.first] = 0;
}

}  // namespace lockstep::comm
