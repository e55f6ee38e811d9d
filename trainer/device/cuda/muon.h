// Muon's matrix updates on the GPU. The Newton-Schulz iteration runs in the model's compute dtype, except
// that bf16 replaces f16, whose range is too small. GPUs without bf16 use f32.
#pragma once

#include <optional>
#include <vector>

#include "core/device/device.h"
#include "core/device/memory.h"
#include "core/device/stream.h"
#include "core/tensor/parameters.h"
#include "trainer/device/cuda/newton_schulz.h"
#include "trainer/device/cuda/slot_tables.h"
#include "trainer/device/updater.h"

namespace lockstep::trainer::cuda {

/// One matrix: rows x columns elements at offset `first` of the flat arrays, and at offset `place` of scratch
/// memory with row stride `step`.
struct MuonMatrix {
  std::int64_t first = 0, place = 0;
  std::int32_t rows = 0, columns = 0, step = 0;
  std::int32_t first_tile = 0, tiles = 0;
  std::int32_t slot = 0;  ///< index of its parameter tensor
  float factor = 1;       ///< learning rate multiplier
  float decay = 1;        ///< factor of the weight decay; 0 where none applies
  float reach = 1;        ///< muon_reach() times the scale that the iteration omits
};

class MuonMatrices {
 public:
  /// `factors` is as for Updater. Allocates, so do not call during CUDA graph capture.
  MuonMatrices(const SlotLayout& layout, Device device, const RateFactors& factors, const MuonRule& rule,
               bool single);
  /// Enqueues the update of all matrices.
  void step(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars, Stream& stream);

 private:
  [[nodiscard]] std::vector<MatrixBatch> place(std::vector<MuonMatrix>& matrices);
  void make_tiles(std::vector<MuonMatrix>& matrices);
  template <class Element, class Gradient>
  void load(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars, Stream& stream);

  Device device_;
  Dtype dtype_;
  int matrix_count_ = 0, tile_count_ = 0;
  Memory matrices_, tiles_, squares_, scales_, x_, next_;
  std::optional<NewtonSchulz> iteration_;
};

}  // namespace lockstep::trainer::cuda
