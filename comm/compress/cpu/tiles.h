// A group's packed array on the host, one tile at a time: Compressor's packing, error feedback and unpacking
// without the array itself, and with the same bits. Everything here runs at once, within a stream's task.
#pragma once

#include <cstdint>
#include <span>

#include "comm/compress/compressor.h"

namespace lockstep::comm {

/// to = factor * from. Returns how many results are not finite. The arrays are identical or disjoint.
std::int64_t scale_tile(const float* from, float* to, float factor, std::int64_t count);
/// committed = before, and values = factor * gradient + before. It counts likewise.
std::int64_t add_residual_tile(const float* gradient, float factor, const float* before, float* committed,
                               float* values, std::int64_t count);
/// to += from.
void add_tile(const float* from, float* to, std::int64_t count);
/// to = left - right.
void subtract_tile(const float* left, const float* right, float* to, std::int64_t count);

/// Views of what one exchange of a group reads and writes.
struct GroupTiles {
  const Group* group = nullptr;
  std::span<const std::int32_t> voids;  ///< ascending
  float* gradients = nullptr;           ///< the whole flat array
  float* residual = nullptr;            ///< null without error feedback
  float* committed = nullptr;           ///< the residual's other copy
  const std::int32_t* accepted = nullptr;
  std::int64_t* nonfinite = nullptr;
  float in = 1, out = 1;  ///< see Compressor::Units
  float residual_decay = 1;

  /// Returns the gradients that are exactly this tile's values, or null if it needs packing.
  [[nodiscard]] float* in_place(Range tile) const;
  /// values = in * gradients + residual, or zeros once a value of this step was not finite.
  void pack(Range tile, float* values) const;
  /// residual = values - sent.
  void keep(Range tile, const float* values, const float* sent) const;
  /// gradients = out * mean. It changes `mean`.
  void unpack(Range tile, float* mean) const;
  /// Zeroes those of a tile's values that are no element of a parameter.
  void clear_voids(Range tile, float* values) const;
};

}  // namespace lockstep::comm
