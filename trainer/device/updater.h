// The updates of the optimizers over whole flat arrays, on one device. Each enqueues, reads the step's
// numbers from device memory when it runs, and does nothing when `skip` is set. Sums (norms of slots) run in
// a fixed order.
#pragma once

#include <cstdint>
#include <vector>

#include "core/device/flat_span.h"
#include "core/device/step_scalars.h"
#include "core/device/stream.h"
#include "core/tensor/parameters.h"
#include "trainer/device/optimizer_rules.h"

namespace lockstep::trainer {

/// What the rate of each slot of a layout is multiplied by; 0: the slot and its momenta stay as they are.
/// Empty: 1 for all.
using RateFactors = std::vector<float>;

/// Of each slot of a layout, the steps of the run that came before its moments began: its bias corrections
/// count without them. Empty: 0 for all.
using MissedSteps = std::vector<std::int64_t>;

/// LARS and LAMB on a piece of a tensor take two passes, between which the norms are all-reduced.
enum class NormPass : std::uint8_t {
  both,     ///< the tensors are whole
  measure,  ///< adds to UpdateArrays::squares and leaves the values unchanged
  apply,    ///< reads UpdateArrays::squares
};

/// What an update works on: f32 arrays of one layout.
struct UpdateArrays {
  FlatSpan values;
  FlatSpan gradients;  ///< on a GPU also bf16, beside a bf16 working copy
  FlatSpan first;      ///< momentum
  FlatSpan second;     ///< second moment; no elements when the optimizer has none
  FlatSpan working;    ///< values in the compute dtype, written along; no elements: none
  /// Both empty, or one f32 per slot. A slot whose `used` is 0 keeps its values and optimizer state.
  /// `update_counts` counts the updates of each slot and replaces MissedSteps.
  FlatSpan used, update_counts;
  NormPass pass = NormPass::both;
  FlatSpan squares = {};  ///< two f64 per slot: the squared norms of the values and of the update direction
  bool commits = true;    ///< false: `first` and `second` are only read
};

class Updater {
 public:
  virtual ~Updater() = default;
  virtual void sgd(const UpdateArrays& arrays, const SgdRule& rule, const StepScalars* scalars,
                   Stream& stream) = 0;
  virtual void adam(const UpdateArrays& arrays, const AdamRule& rule, const StepScalars* scalars,
                    Stream& stream) = 0;
  virtual void lars(const UpdateArrays& arrays, const LarsRule& rule, const StepScalars* scalars,
                    Stream& stream) = 0;
  /// Decoupled decay only.
  virtual void lamb(const UpdateArrays& arrays, const AdamRule& rule, const StepScalars* scalars,
                    Stream& stream) = 0;
  /// On a GPU products run in the dtype of the working copy, else in f32.
  virtual void muon(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars,
                    Stream& stream) = 0;
};

}  // namespace lockstep::trainer
