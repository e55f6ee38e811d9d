#include "models/graph/executor.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <deque>

#include "core/device/trace.h"
#include "core/error.h"
#include "core/round_up.h"
#include "core/text.h"
#include "core/vector/vector.h"
#include "models/graph/fusion.h"
#include "models/graph/plan.h"

namespace lockstep::models {
namespace {

/// "conv2d+batch_norm+relu"
std::string ops_of(const Unit& unit) {
  return join_texts(unit.nodes, "+", [](const Node* node) { return op_name(node->spec); });
}

Trace::Span span_of(const Pass& pass, const std::string& what, const Unit& unit, Stream& stream) {
  if (pass.trace == nullptr) return {nullptr, {}, {}, stream};
  return {pass.trace, "compute", what + " " + unit.nodes[0]->name + " (" + ops_of(unit) + ")", stream};
}

const BatchTensor& tensor_for(const ValueSpec& value, const Microbatch& batch) {
  const BatchTensor& tensor = batch.at(value.name);
  if (tensor.dtype == value.dtype && tensor.shape.count() == value.shape.count()) return tensor;
  throw Error(
      Fault::config,
      fmt::format("the model expects '{}' as {} {}, but the batch has {} {}", value.name,
                  name_of(value.dtype), value.shape.text(), name_of(tensor.dtype), tensor.shape.text()),
      "build the model for the shapes and types of the data source");
}

class PlannedExecutor final : public Executor {
 public:
  PlannedExecutor(const Graph& graph, Backend& backend, const ExecutorOptions& options)
      : graph_(graph),
        backend_(backend),
        repeatable_(!options.reuse_memory),
        training_(options.training && graph.loss() >= 0),
        units_(make_units(graph, backend, {.fuse = options.fuse, .training = training_})),
        slots_(plan_slots(graph, units_)),
        trainable_(slots_.parameters.trainable()),
        frozen_(slots_.parameters.frozen()) {
    if (training_) plan_backward_pass(options.recompute);
    memory_ = plan_memory(graph, units_, backward_, options.reuse_memory, line_);
    if (options.plan_only) return;
    arena_ = allocate(backend.device(), memory_.arena.bytes);
    if (line_.repeated() > 0)
      unused_statistics_ =
          allocate(backend.device(), static_cast<std::size_t>(slots_.states.stored_count()) * sizeof(double));
    discarded_ = allocate(backend.device(), discarded_bytes());
    for (std::size_t u = 0; u < units_.units.size(); ++u) bind(u);
  }

  [[nodiscard]] const SlotLayout& parameter_layout() const noexcept override { return slots_.parameters; }
  [[nodiscard]] const SlotLayout& state_layout() const noexcept override { return slots_.states; }
  [[nodiscard]] const Graph& graph() const noexcept override { return graph_; }
  [[nodiscard]] std::size_t arena_bytes() const noexcept override { return memory_.arena.bytes; }
  [[nodiscard]] int kernels() const noexcept override { return static_cast<int>(units_.units.size()); }

  void feed(const void* input, const void* target, Stream& stream) override {
    const auto values = graph_.values();
    for (const int value : graph_.fed()) {
      const bool is_input = values[at(value)].name == values[at(graph_.input())].name;
      const bool is_target = values[at(value)].target && layout(value).shape == layout(graph_.target()).shape;
      const void* host = is_input ? input : is_target ? target : nullptr;
      if (host != nullptr) backend_.upload(host, layout(value), activation(value), stream);
    }
  }
  void feed(const Microbatch& batch, Stream& stream) override {
    for (const int value : graph_.fed()) {
      const BatchTensor& tensor = tensor_for(graph_.values()[at(value)], batch);
      if (tensor.images == nullptr) {
        backend_.upload(tensor.data, layout(value), activation(value), stream);
      } else {
        backend_.cut(*tensor.images, static_cast<const ImageView*>(tensor.data), layout(value),
                     activation(value), stream);
      }
    }
  }

  void forward(const Pass& pass, Stream& stream) override {
    const Held& held = hold(pass);
    for (const Unit& unit : units_.units) {
      const Trace::Span span = span_of(pass, "forward", unit, stream);
      unit.kernel->forward(held.pass, stream);
    }
    release_after(stream);
  }

  void backward(const Pass& pass, const ReadyHook& ready, Stream& stream) override {
    if (!training_) throw Error(Fault::internal, "backward was called on an evaluation-only executor");
    const Held& held = hold(pass);
    int complete = 0;
    for (const BackwardEvent& event : line_.events) {
      const std::size_t u = at(event.unit);
      if (event.forward) {
        const Trace::Span span = span_of(pass, "forward again", units_.units[u], stream);
        units_.units[u].kernel->forward(held.repeating, stream);
        continue;
      }
      if (backward_[u].runs) {
        const Trace::Span span = span_of(pass, "backward", units_.units[u], stream);
        if (!pass.accumulate) clear_gradients(backward_[u].cleared, pass, stream);
        units_.units[u].kernel->backward(pass_of(held, u), stream);
      }
      if (slots_.ready[u] == complete) continue;
      complete = slots_.ready[u];
      if (ready) ready(complete);
      if (complete == std::ssize(trainable_.slots())) break;
    }
    release_after(stream);
  }

  void add_loss(float* sum, Stream& stream, std::size_t head) override {
    const Kernel& kernel = *std::ranges::find(units_.units, loss(head), &Unit::output)->kernel;
    backend_.add_mean_loss(activation(loss(head)), layout(loss(head)), kernel.loss_divisor(), sum, stream);
  }
  void read_losses(void* rows, Stream& stream, std::size_t head) override {
    backend_.download(activation(loss(head)), layout(loss(head)), rows, stream);
  }
  void read_prediction(void* prediction, Stream& stream, std::size_t head) override {
    backend_.download(activation(graph_.heads()[head].prediction), layout(graph_.heads()[head].prediction),
                      prediction, stream);
  }

  [[nodiscard]] std::vector<NodeReport> report() const override {
    std::vector<NodeReport> lines;
    std::vector<bool> counted(graph_.parameters().size(), false);
    for (std::size_t u = 0; u < units_.units.size(); ++u) {
      const Unit& unit = units_.units[u];
      NodeReport line;
      line.name = unit.nodes[0]->name;
      line.output = layout(unit.output).shape;
      line.op = ops_of(unit);
      for (int p : unit.parameters) {
        if (!counted[at(p)]) line.parameters += graph_.parameters()[at(p)].shape.count();
        counted[at(p)] = true;
      }
      const bool in_place = memory_.activation[at(unit.output)] == memory_.activation[at(unit.inputs[0])];
      line.activation_bytes = (in_place ? 0 : units_.bytes(unit.output)) + unit.kernel->saved_bytes();
      line.repeated = training_ && line_.again[u] >= 0;
      line.work = unit.kernel->work();
      lines.push_back(std::move(line));
    }
    return lines;
  }

  void run_kernel(int kernel, bool backward, const Pass& pass, Stream& stream) override {
    if (!repeatable_)
      throw Error(Fault::internal, "running a single kernel requires memory reuse to be disabled");
    const Held& held = hold(pass);
    Kernel& chosen = *units_.units.at(at(kernel)).kernel;
    if (!backward) {
      chosen.forward(held.pass, stream);
    } else if (training_ && backward_[at(kernel)].runs) {
      chosen.backward(pass_of(held, at(kernel)), stream);
    }
    release_after(stream);
  }

 private:
  /// A pass in flight: kernels refer to it until the stream has run them. `adding` is the same for the later
  /// writers of tied slots, `repeating` for forwards that run again: their statistics are in the sum already.
  struct Held {
    Pass pass, adding, repeating;
    Event done;
    std::vector<Pass> of_head;  ///< for the loss kernels, each with its own scale
  };

  void plan_backward_pass(bool recompute) {
    backward_ = plan_backward(graph_, units_);
    line_ =
        recompute ? plan_recompute(graph_, units_, backward_) : make_timeline(graph_, units_, backward_, {0});
  }

  void clear_gradients(const std::vector<int>& parameters, const Pass& pass, Stream& stream) const {
    for (const int p : parameters)
      if (const Slot* slot = trainable_.find(graph_.parameters()[at(p)].name))
        vector::fill(pass.gradients.part(slot->offset, slot->stored_count), 0, stream);
  }

  const Held& hold(const Pass& pass) {
    while (!held_.empty() && held_.front().done.complete()) held_.pop_front();
    Pass shared = pass;
    shared.head_scales = {};
    shared.loss_scale = pass.scale_of(0);
    // Another head may still read a prediction.
    shared.losses_only = pass.losses_only && graph_.heads().size() == 1;
    held_.push_back({shared, shared, shared, {}, {}});
    for (std::size_t head = 0; head < pass.head_scales.size(); ++head)
      held_.back().of_head.emplace_back(shared).loss_scale = pass.scale_of(head);
    held_.back().adding.accumulate = true;
    held_.back().repeating.accumulate = false;
    held_.back().repeating.statistics.data = unused_statistics_.data();
    return held_.back();
  }
  void release_after(Stream& stream) { held_.back().done = stream.record(); }
  [[nodiscard]] const Pass& pass_of(const Held& held, std::size_t u) const {
    const int head = held.of_head.empty() ? -1 : graph_.head_of_loss(units_.units[u].output);
    if (head >= 0) return held.of_head[at(head)];
    return backward_[u].adds_parameters ? held.adding : held.pass;
  }

  [[nodiscard]] int loss(std::size_t head) const {
    if (graph_.loss() < 0) throw Error(Fault::internal, "the graph has no loss");
    return graph_.heads()[head].loss;
  }
  [[nodiscard]] const TensorLayout& layout(int value) const { return units_.layouts[at(value)]; }
  [[nodiscard]] void* block(int index) const {
    return index < 0 ? nullptr : static_cast<std::byte*>(arena_.data()) + memory_.arena.offsets[at(index)];
  }
  [[nodiscard]] void* activation(int value) const { return block(memory_.activation[at(value)]); }

  [[nodiscard]] std::size_t discarded_bytes(int parameter) const {
    const Slot& slot = slots_.parameters.slots()[at(slots_.slot_of_parameter[at(parameter)])];
    if (slot.role == Role::trainable) return 0;
    return static_cast<std::size_t>(round_up(slot.stored_count, kSlotAlignment)) * sizeof(float);
  }
  [[nodiscard]] std::size_t discarded_bytes() const {
    std::size_t most = 0;
    for (const Unit& unit : units_.units) {
      std::size_t total = 0;
      for (int p : unit.parameters) total += discarded_bytes(p);
      most = std::max(most, total);
    }
    return most;
  }

  void bind(std::size_t u) {
    const Unit& unit = units_.units[u];
    Bindings bindings{.inputs = {},
                      .output = activation(unit.output),
                      .output_gradient = block(memory_.gradient[at(unit.output)]),
                      .input_gradients = {},
                      .parameters = {},
                      .discarded = {},
                      .states = {},
                      .saved = block(memory_.saved[u]),
                      .workspace = block(memory_.workspace)};
    for (int input : unit.inputs) bindings.inputs.push_back(activation(input));
    bindings.input_gradients.resize(unit.inputs.size());
    for (std::size_t i = 0; training_ && i < unit.inputs.size(); ++i) {
      const auto& gradient = backward_[u].inputs[i];
      if (!gradient.wanted) continue;
      bindings.input_gradients[i] = {block(memory_.gradient[at(unit.inputs[i])]), gradient.add};
    }
    auto* discarded = static_cast<std::byte*>(discarded_.data());
    for (int p : unit.parameters) {
      const ParameterSpec& parameter = graph_.parameters()[at(p)];
      bindings.parameters.push_back((parameter.trains() ? trainable_ : frozen_).find(parameter.name)->offset);
      bindings.discarded.push_back(parameter.trains() ? nullptr : discarded);
      discarded += discarded_bytes(p);
    }
    for (int s : unit.states) bindings.states.push_back(slots_.states.slots()[at(s)].offset);
    unit.kernel->bind(bindings);
  }

  const Graph& graph_;
  Backend& backend_;
  bool repeatable_;
  bool training_;
  Units units_;
  SlotPlan slots_;
  SlotLayout trainable_, frozen_;
  std::vector<BackwardStep> backward_;
  Timeline line_;
  MemoryPlan memory_;
  Memory arena_;
  Memory discarded_;          ///< gradients of the frozen parameters of one unit
  Memory unused_statistics_;  ///< where batch norms write when they run again
  std::deque<Held> held_;
};

}  // namespace

std::unique_ptr<Executor> make_executor(const Graph& graph, Backend& backend,
                                        const ExecutorOptions& options) {
  return std::make_unique<PlannedExecutor>(graph, backend, options);
}

}  // namespace lockstep::models
