// The trainer's view of a model. A Module computes losses and gradients; the trainer owns parameters,
// gradients and buffers as flat arrays and passes them to every call. Those arrays may move between calls.
//
// Calls come from one thread. They enqueue work on the given stream; a module on the CPU may instead call
// Stream::synchronize() and compute on the calling thread.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "core/error.h"
#include "core/tensor/microbatch.h"
#include "core/tensor/parameters.h"
#include "models/pass.h"
#include "models/weight_conventions.h"

namespace lockstep::models {

/// Reports that the gradients of the first `complete` trainable parameters are final, in stream order. Their
/// all-reduce can then overlap the rest of backward.
using ReadyHook = std::function<void(int complete)>;

/// An output with its loss. Training minimises the weighted sum of the heads' losses; each is the mean over
/// the unmasked labels of the global batch.
struct Head {
  std::string name;
  /// The batch tensor with its labels: i32 classes, or f32 values in which NaN means missing. Empty for a
  /// loss without labels.
  std::string target = {};
  float weight = 1;  ///< with 0, the head is only evaluated: backward gets the scale 0
  /// A value of the setting metric.name, or empty to report only the loss. For the first head with a metric,
  /// "auto" defers to that setting.
  std::string metric = {};
  /// Needed for a metric: [N, K] or [N, K, H, W] for K classes, [N, T, K] for tokens, else like the target.
  Shape output = {};
  std::int64_t ignore_index = -100;  ///< the class label that is masked
  /// If not empty, the mean loss divides by the sum of the labels' weights instead of their number.
  std::vector<float> class_weights = {};
  bool multi_label = false;  ///< the output holds logits of independent labels, the target values in [0, 1]
  bool auxiliary = false;    ///< a term of the training loss that evaluation leaves out
};

struct ModuleSpec {
  std::string name;  ///< for the log
  /// In the order in which backward completes their gradients, identical on all ranks. Offsets into a Pass
  /// are those of parameters.trainable() and parameters.frozen().
  SlotLayout parameters;
  std::vector<Head> heads;
  /// Running statistics. Each step moves a buffer towards the mean of Pass::statistics by its momentum.
  SlotLayout buffers = {};
  std::vector<float> buffer_momenta = {};
  bool capturable = false;         ///< forward and backward can be captured in a CUDA graph
  bool recomputes_losses = false;  ///< implements Module::losses_of()
  /// The only head's labels are known after forward: Module::counted() replaces count_labels().
  bool counts_in_forward = false;
  /// Backward fills Pass::used. As in PyTorch, the optimizer skips parameters that a step did not use.
  bool reports_usage = false;
  bool reads_working_copy = true;  ///< false: the module casts the f32 parameters itself
  bool synchronous = false;      ///< computes on the calling thread, so enqueueing steps ahead gains nothing
  bool defers_failures = false;  ///< implements Module::failure()
  bool loads_weights = false;    ///< has applied init.weights itself
  std::vector<std::string> metrics = {};  ///< the names of Module::metric_sums()
  std::int64_t other_parameters = 0;      ///< frozen elements that the module stores itself

  [[nodiscard]] std::int64_t parameter_count() const {
    return parameters.canonical_count() + other_parameters;
  }
  /// The elements of Pass::statistics and Pass::used, which are all-reduced together.
  [[nodiscard]] std::int64_t statistics_count() const;
};

struct ModuleOptions {
  std::string backend = "cpu";
  BackendOptions backend_options;  ///< device, precision and threads
  std::int64_t microbatch = 1;
  std::uint64_t seed = 0;
  bool training = true;
  bool plan_only = false;  ///< only the spec is needed: allocate nothing
  /// Whether the config freezes a parameter. The spec must then give it Role::frozen.
  std::function<bool(const std::string& parameter)> frozen = [](const std::string&) { return false; };
};

class Module {
 public:
  virtual ~Module() = default;
  [[nodiscard]] virtual const ModuleSpec& spec() const noexcept = 0;
  /// Writes the initial parameters and buffers, which must depend only on the seed.
  virtual void initialise(std::uint64_t seed, ParameterStore& store) = 0;

  /// Takes the input of the next forward pass. The batch is valid until the stream has run this call's work,
  /// so copy what is needed later. Never part of a CUDA graph.
  virtual void feed(const Microbatch& batch, Stream& stream) = 0;
  /// What training calls instead of feed() if it keeps an EMA of the weights, so that a module can derive
  /// targets from it. `teacher` is a training pass whose `values` are the EMA; it has no `statistics`, and no
  /// `working` copy in reduced precision. `step` counts from 0.
  virtual void feed_with_teacher(const Microbatch& batch, const Pass& /*teacher*/, std::int64_t /*step*/,
                                 Stream& stream) {
    feed(batch, stream);
  }
  /// Computes all heads. `pass` is valid only during the call.
  virtual void forward(const Pass& pass, Stream& stream) = 0;
  /// Adds a head's loss, without Head::weight and divided by loss_denominator(), to *sum in device memory.
  /// Adds 0 if the denominator is 0.
  virtual void add_loss(std::size_t head, float* sum, Stream& stream) = 0;
  /// Writes the gradient of the sum of Pass::scale_of(head) times each mean loss to Pass::gradients, or adds
  /// it if Pass::accumulate is set. Calling `ready` is optional.
  virtual void backward(const Pass& pass, const ReadyHook& ready, Stream& stream) = 0;

  /// The denominator of a head's mean loss. The default counts the class labels that are not ignored, or the
  /// samples with at least one target value. May be called for batches that are not yet fed.
  [[nodiscard]] virtual std::int64_t count_labels(std::size_t head, const Microbatch& batch) const;
  /// What the trainer uses: count_labels(), or with Head::class_weights the sum of the labels' weights.
  [[nodiscard]] double loss_denominator(std::size_t head, const Microbatch& batch) const;

  /// With ModuleSpec::counts_in_forward: the denominator of the last forward pass's loss.
  [[nodiscard]] virtual double counted() const { return 0; }
  /// A sum and a count for each of ModuleSpec::metrics, from the last forward pass of an evaluation.
  [[nodiscard]] virtual std::span<const double> metric_sums() const { return {}; }

  /// An error in forward or backward that the module did not throw. From then on it produces NaN, so all
  /// ranks skip the step, and can save a checkpoint together before they fail.
  [[nodiscard]] virtual std::optional<Error> failure() const { return std::nullopt; }

  /// The values of `complete` at which a ReadyHook starts an all-reduce, in ascending order.
  virtual void set_bucket_ends(std::span<const int> /*ends*/) {}
  /// Messages for the log since the last call.
  [[nodiscard]] virtual std::vector<std::string> take_notes() { return {}; }

  /// For heads with a metric: copy the output and the unreduced losses of the last forward pass to the host.
  /// There is one loss per class label, or else per sample; those of masked labels are not used.
  virtual void read_output(std::size_t head, float* output, Stream& stream);
  virtual void read_losses(std::size_t head, float* losses, Stream& stream);
  /// For test-time augmentation: the unreduced losses of an averaged output on the host. Blocks.
  virtual void losses_of(std::size_t head, const float* output, const Microbatch& batch, float* losses);

  /// Used to load init.weights.
  [[nodiscard]] virtual const WeightConventions& weight_conventions() const;
};

/// Throws Fault::data if a multi-label head has a target outside [0, 1] in `batch`, which makes its loss
/// unbounded. NaN is a missing label.
void check_label_range(const Head& head, const Microbatch& batch);

using ModuleFactory = std::function<std::unique_ptr<Module>(const ModuleOptions&)>;

}  // namespace lockstep::models
