// What a forward and backward pass receives: the options of the backend, and the arrays of each call.
#pragma once

#include <cstdint>
#include <functional>
#include <span>

#include "core/device/flat_span.h"
#include "core/device/stream.h"

namespace lockstep {
class Trace;
}

namespace lockstep::models {

/// Sums an f32 array over ranks in stream order: what synchronised batch norm needs of the outside world.
using SumHook = std::function<void(FlatSpan, Stream&)>;

struct BackendOptions {
  Device device = {};            ///< which GPU, for backends that have a choice
  Dtype compute = Dtype::f32;    ///< f32 or bf16; on a GPU also f16
  Dtype gradients = Dtype::f32;  ///< of the gradient array; bf16 only on a GPU that computes in bf16
  bool fp8 = false;              ///< on a GPU, with bf16: linear layers multiply fp8 operands
  bool fp8_scores = true;        ///< then also the output layer of a large vocabulary, in training
  bool tf32 = false;             ///< f32 products may round their operands to TF32 (GPUs only)
  bool tune = false;             ///< on a GPU: time the libraries' algorithms and keep the fastest
  bool repeatable = false;       ///< on a GPU: the same bits again also where that is slower
  bool winograd = true;          ///< on the CPU: 3 x 3 convolutions in f32 by fewer products
  int threads = 1;               ///< library threads of the compute stream
  SumHook sum;                   ///< empty: a lone rank
  int ranks = 1;                 ///< how many ranks the hook sums over
};

enum class Mode : std::uint8_t { train, evaluate };

/// What changes from call to call. The arrays are flat arrays of the layouts; a kernel adds its slots'
/// offsets. Lives until the enqueued work has run (the executor keeps it).
struct Pass {
  Mode mode = Mode::train;
  FlatSpan values;                  ///< trainable parameters, f32 (masters)
  FlatSpan working;                 ///< the same in the compute dtype; equal to `values` when that is f32
  FlatSpan frozen, frozen_working;  ///< likewise for the parameters that are not trained
  FlatSpan gradients;               ///< of `values`, in BackendOptions::gradients; backward writes here
  FlatSpan state;                   ///< running statistics, read in evaluation
  FlatSpan statistics;              ///< like state: forward in training writes this microbatch's statistics
  /// True: parameter gradients and statistics are added to what is there; false: overwritten. The executor
  /// also sets it for every writer but the first of a tied slot, so kernels need not know of tying.
  bool accumulate = false;
  std::uint64_t seed = 0;  ///< of dropout
  std::int64_t first_sample =
      0;  ///< global number of the microbatch's first sample over the whole training: keys dropout
  std::int64_t rows =
      -1;  ///< loss: only the first `rows` samples count (a padded last evaluation batch); -1: all
  /// On a GPU, when given: the sample's number lies there instead, so that a captured step finds each step's
  /// own.
  const std::int64_t* first_sample_at = nullptr;
  /// Multiplies the gradient of the loss, when given; on the backend's device.
  const float* loss_scale = nullptr;
  /// If not empty, one such factor per head, which replaces `loss_scale`.
  std::span<const float* const> head_scales;
  /// Nobody asks for the prediction of this forward, and backward follows with an equal pass: a loss may
  /// already leave its gradient in its place.
  bool losses_only = false;
  /// For measurements: attention runs its matrix products alone, on whatever lies in memory.
  bool products_only = false;
  /// With ModuleSpec::reports_usage, unless empty: backward writes or adds 1 for each trainable parameter
  /// that it uses, and 0 for the others.
  FlatSpan used;
  bool leading = false;     ///< the first microbatch of rank 0
  bool count_only = false;  ///< forward runs only for Module::counted(), and has no statistics
                            /// Where an executor tells what kernels do when; null: nowhere.
  Trace* trace = nullptr;

  /// The factor of the gradient of a head's mean loss: its weight, its share of the step's labels, and the
  /// loss scale of mixed precision. Null means 1. Read it in stream order.
  [[nodiscard]] const float* scale_of(std::size_t head) const {
    return head_scales.empty() ? loss_scale : head_scales[head];
  }
  /// Its value, for tasks of a host stream.
  [[nodiscard]] float host_loss_scale(std::size_t head = 0) const {
    return scale_of(head) == nullptr ? 1.0F : *scale_of(head);
  }
};

}  // namespace lockstep::models
