// An optimizer turns summed gradients into new master values: one pass over the flat arrays, in stream order,
// with the step's numbers (rate, gradient scale, clip factor, skip) read from device memory. What it
// remembers (momenta) is kept in flat arrays of the same layout and saved slot by slot.
#pragma once

#include <memory>
#include <span>
#include <string_view>
#include <vector>

#include "comm/compress/momentum.h"
#include "core/config/options.h"
#include "core/config/registry.h"
#include "core/device/step_scalars.h"
#include "core/device/stream.h"
#include "core/error.h"
#include "core/tensor/parameters.h"
#include "core/tensor/state.h"
#include "trainer/checkpoint/tensor_piece.h"
#include "trainer/device/updater.h"
#include "trainer/optim/state_range.h"

namespace lockstep::trainer {

class Optimizer {
 public:
  virtual ~Optimizer() = default;
  /// One factor per slot of the layout. Before allocate_state().
  virtual void scale_rates(RateFactors factors) = 0;
  /// Before allocate_state().
  virtual void scale_decays(const DecayFactors& factors) = 0;
  /// As scale_rates() was told; empty: 1 for all.
  [[nodiscard]] virtual const RateFactors& rate_factors() const noexcept = 0;
  /// Resumes after `updates` updates; `saved` is what save() wrote of all slots. Returns how many slots have
  /// no moments there: theirs start at zero, with a bias correction of their own. Call before
  /// allocate_state().
  virtual int restore_step_counts(const StateReader& saved, std::int64_t updates) = 0;
  /// Allocates state for these slots, as zeros: step() updates them alone. Once, before anything else but
  /// state_bytes_per_parameter(): a plan that is only printed needs no memory.
  virtual void allocate_state(const StateRange& part) = 0;
  /// The same for a shard: ascending ranges, which the state buffers hold one after another. Tensors must be
  /// whole unless `scope` allows cutting them.
  virtual void allocate_shard(std::span<const StateRange> ranges, UpdateScope scope) = 0;
  [[nodiscard]] virtual bool sharded() const noexcept = 0;
  /// The tensors, or pieces of them, for which it holds state.
  [[nodiscard]] virtual std::span<const TensorPiece> pieces() const noexcept = 0;
  /// Call after allocate_state() if step() will receive usage flags. Each slot then has its own update count,
  /// like state["step"] in torch.optim, which neither unused nor skipped steps advance.
  virtual void track_usage() = 0;
  /// After track_usage(): skips only slots that were never used. A compressor sends a residual in later steps
  /// too, which skipping would discard.
  virtual void update_once_used() = 0;
  /// Those counts, one f32 per slot of the layout; empty without track_usage().
  [[nodiscard]] virtual FlatSpan update_counts() const noexcept = 0;
  /// Its momentum, which a compressor may make in its place: then take_momentum() is called.
  [[nodiscard]] virtual comm::Momentum momentum() const noexcept = 0;
  /// From update `after` (counted from 0) on, `gradients` hold the first moment: step() does not apply
  /// momentum again. With `refreshed`, exact steps (comm/compress/momentum.h) hold gradients and alone update
  /// the second moment. Throws Fault::config where the optimizer cannot do so.
  virtual void take_momentum(std::int64_t after, bool refreshed) = 0;
  /// Enqueues one update of `values` from `gradients` (both f32, laid out by the layout, on a GPU also bf16
  /// gradients; gradients are left alone). Does nothing when scalars->skip is set. `scalars` is device
  /// memory. `working`, when it has elements, is the values' copy in the compute dtype and becomes theirs
  /// again. With track_usage(), `used` has one f32 per slot of the layout; slots with 0 are skipped, like
  /// parameters with grad=None in torch.optim.
  virtual void step(FlatSpan values, FlatSpan gradients, const StepScalars* scalars, Stream& stream,
                    FlatSpan working = {}, FlatSpan used = {}) = 0;
  /// Like step(), but the optimizer's state stays as it is. Not for a sharded() or opaque() optimizer.
  virtual void preview(FlatSpan /*values*/, FlatSpan /*gradients*/, const StepScalars* /*scalars*/,
                       Stream& /*stream*/, FlatSpan /*working*/, FlatSpan /*used*/) {
    throw Error(Fault::internal, "this optimizer cannot preview an update");
  }
  /// For a shard with UpdateScope::norms, call before step(). Enqueues this rank's terms of the squared
  /// norms, and returns the array, which the caller must all-reduce.
  [[nodiscard]] virtual FlatSpan measure_norms(FlatSpan values, FlatSpan gradients,
                                               const StepScalars* scalars, Stream& stream, FlatSpan used) = 0;
  /// Bytes of memory per parameter besides values and gradients.
  [[nodiscard]] virtual int state_bytes_per_parameter() const noexcept = 0;
  /// What it remembers of the part it owns, one f32 array a momentum, the first moment first. Empty before
  /// allocate_state().
  [[nodiscard]] virtual std::vector<FlatSpan> state_buffers() const = 0;
  /// Saves what all ranks of a replica have in common: everything but the state buffers of a shard. Like the
  /// next two, it blocks, and no stream may be using the optimizer.
  virtual void save(StateWriter& writer) const = 0;
  /// Saves those buffers; nothing unless sharded().
  virtual void save_shard(StateWriter& writer) const = 0;
  virtual void load(const StateReader& reader) = 0;

  /// Whether it is the user's code, whose state cannot be averaged, sharded or counted. Under a rule with
  /// local steps each replica then keeps its own state.
  [[nodiscard]] virtual bool opaque() const noexcept { return false; }
  /// Called before each step with the config's learning rate. Returns the one that step() will use.
  [[nodiscard]] virtual float learning_rate(std::int64_t /*step*/, float scheduled) { return scheduled; }
  /// False after step() has thrown in the middle of an update: the weights must then not be saved.
  [[nodiscard]] virtual bool intact() const noexcept { return true; }
};

/// The checkpoint scope and the state kind of an opaque optimizer. The scope "optimizer" is resharded.
inline constexpr const char* kOpaqueOptimizer = "own_optimizer";

}  // namespace lockstep::trainer

template <>
struct lockstep::RowTraits<lockstep::trainer::Optimizer> {
  /// Optimizers of one state kind can resume from each other's checkpoints.
  std::string_view state_kind;
  /// A checkpoint of this other kind is resumed with fresh state. Any other is rejected: the setting was
  /// probably forgotten.
  std::string_view restarts_from = {};
  trainer::UpdateScope scope = trainer::UpdateScope::tensor;
};

namespace lockstep::trainer {

/// The table of optimizers. The layout must outlive the optimizer.
using OptimizerRegistry = Registry<Optimizer, const SlotLayout&, Device>;
[[nodiscard]] const OptimizerRegistry& optimizers();

}  // namespace lockstep::trainer
