// The Module of the built-in models: a static graph, run by an executor on one of the backends.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "models/graph/executor.h"
#include "models/module.h"

namespace lockstep::models {

class GraphModule : public Module {
 public:
  /// Every head of `graph` needs a loss. `recompute` enables activation checkpointing. Throws Fault::config
  /// or Fault::device.
  /// Init::whitening needs samples, so the caller must apply it (whitening.h).
  GraphModule(std::string name, Graph graph, const ModuleOptions& options, bool recompute = false,
              std::shared_ptr<const WeightConventions> conventions = std::make_shared<WeightConventions>());
  GraphModule(const GraphModule&) = delete;
  GraphModule& operator=(const GraphModule&) = delete;

  [[nodiscard]] Executor& executor() const noexcept { return *executor_; }

  [[nodiscard]] const ModuleSpec& spec() const noexcept override { return spec_; }
  void initialise(std::uint64_t seed, ParameterStore& store) override {
    models::initialise(graph_, seed, store);
  }
  void feed(const Microbatch& batch, Stream& stream) override {
    for (const Head& head : spec_.heads) check_label_range(head, batch);
    executor_->feed(batch, stream);
  }
  void forward(const Pass& pass, Stream& stream) override { executor_->forward(pass, stream); }
  void add_loss(std::size_t head, float* sum, Stream& stream) override {
    executor_->add_loss(sum, stream, head);
  }
  void backward(const Pass& pass, const ReadyHook& ready, Stream& stream) override {
    executor_->backward(pass, ready, stream);
  }
  void read_output(std::size_t head, float* output, Stream& stream) override {
    executor_->read_prediction(output, stream, head);
  }
  void read_losses(std::size_t head, float* losses, Stream& stream) override {
    executor_->read_losses(losses, stream, head);
  }
  void losses_of(std::size_t head, const float* output, const Microbatch& batch, float* losses) override;
  [[nodiscard]] const WeightConventions& weight_conventions() const override { return *conventions_; }

 private:
  Graph graph_;
  std::shared_ptr<const WeightConventions> conventions_;
  std::unique_ptr<Backend> backend_;
  std::unique_ptr<Executor> executor_;
  ModuleSpec spec_;
  /// Created by losses_of(): each head's loss alone, on the reference backend.
  std::vector<std::unique_ptr<GraphModule>> host_losses_;
  std::unique_ptr<Stream> host_stream_;
};

}  // namespace lockstep::models
