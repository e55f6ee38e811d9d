// Aligns a tensor with a reference by their coordinates, so that equal indices mean equal positions: axes
// are transposed, reversed, rolled or permuted while samples are read.
#pragma once

#include <cstdint>
#include <span>
#include <string>

#include "data/grid.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

enum class GridRelation : std::uint8_t {
  same_variable,  ///< other samples of the reference: times may differ
  same_samples,   ///< another variable: the number of levels and a single height may differ
};

struct GridMismatch {
  std::string text;  ///< names a coordinate that differs; empty if none does
  /// Elements that must correspond do not. False for samples of another region, and for a target with other
  /// channels or lead times than its input.
  bool conflict = false;
};

/// Reorders the samples of `tensor` like the grid of `reference`, with a note. Does nothing if either has no
/// grid. Returns what still differs, a conflict if there is one. `origin` describes the reference.
GridMismatch align_grid(StoredTensor& tensor, const TensorSpec& reference, const std::string& origin,
                        GridRelation relation);

/// Reorders the rows of tensors of one file like those of `reference`, by the coordinate of the first axis.
/// Throws Fault::data naming the coordinate if its values differ.
void align_rows(std::span<StoredTensor> tensors, const StoredTensor& reference);

/// Whether two grids have the same latitudes in the same order, or both none.
[[nodiscard]] bool same_latitudes(const Grid& one, const Grid& other);

}  // namespace lockstep::data
