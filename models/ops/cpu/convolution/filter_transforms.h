// The weight of a tiled convolution. It is stored without padding as [out panel, in panel, tap, in, out], so
// that the forward pass and both gradients touch it in contiguous blocks.
#pragma once

#include "core/storage.h"
#include "models/ops/cpu/convolution/panels.h"
#include "models/ops/cpu/convolution/tiling.h"

namespace lockstep::models::cpu {

[[nodiscard]] StorageOrderPtr panel_weight_order(std::int64_t out, std::int64_t in, std::int64_t taps);

/// The taps of a sub-kernel for one panel of source channels and one of result channels.
struct FilterBlock {
  const SubKernel& kernel;
  std::int64_t source_panel, result_panel;  ///< within their phases
};

void prefetch_filter(const Tiling& tiling, const FilterBlock& block, const float* weight,
                     Prefetcher& prefetcher);

/// Writes the block as one panel [source channel, result channel].
void transform_filter(const Tiling& tiling, const FilterBlock& block, const float* weight, const Panels& to);

/// The adjoint, for a forward tiling: stores or adds the gradient of the block's taps. Only the points of the
/// sub-kernel need values.
void transform_filter_gradient(const Tiling& tiling, const FilterBlock& block, const Panels& from, bool add,
                               float* gradient);

}  // namespace lockstep::models::cpu
