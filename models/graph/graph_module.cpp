#include "models/graph/graph_module.h"

#include <algorithm>
#include <utility>

#include "core/error.h"
#include "models/graph/norm_check.h"

namespace lockstep::models {

namespace {

const OpSpec& loss_op(const Graph& graph, const GraphHead& head) {
  return std::ranges::find(graph.nodes(), head.loss, &Node::output)->spec;
}

std::vector<Head> module_heads(const Graph& graph) {
  std::vector<Head> heads;
  for (const GraphHead& head : graph.heads()) {
    const HeadOptions& options = head.options;
    heads.push_back({options.name, options.target, options.weight, options.metric,
                     graph.values()[static_cast<std::size_t>(head.prediction)].shape});
    if (const auto* loss = std::get_if<SoftmaxCrossEntropy>(&loss_op(graph, head))) {
      heads.back().ignore_index = loss->ignore_index;
      heads.back().class_weights = loss->class_weights;
    }
    heads.back().multi_label = std::holds_alternative<BinaryCrossEntropy>(loss_op(graph, head));
    heads.back().auxiliary = options.auxiliary;
    // Reconstruction needs no labels.
    if (options.auxiliary && options.target == kInputTensor) heads.back().target.clear();
  }
  return heads;
}

std::vector<float> batch_norm_momenta(const Graph& graph) {
  std::vector<float> momenta(graph.states().size());
  for (const Node& node : graph.nodes())
    if (const auto* norm = std::get_if<BatchNorm>(&node.spec))
      for (const int state : node.states) momenta[static_cast<std::size_t>(state)] = norm->momentum;
  return momenta;
}

Graph loss_alone(const Graph& graph, const GraphHead& head) {
  const auto& extents = graph.values()[static_cast<std::size_t>(head.prediction)].shape.extents();
  GraphBuilder builder(graph.microbatch());
  builder.predict(
      builder.input(Shape(std::vector<std::int64_t>(extents.begin() + 1, extents.end())), Dtype::f32));
  builder.loss(loss_op(graph, head));
  return std::move(builder).finish();
}

}  // namespace

GraphModule::GraphModule(std::string name, Graph graph, const ModuleOptions& options, bool recompute,
                         std::shared_ptr<const WeightConventions> conventions)
    : graph_(std::move(graph)), conventions_(std::move(conventions)), host_losses_(graph_.heads().size()) {
  if (graph_.loss() < 0) throw Error(Fault::internal, "the graph of module '" + name + "' has no loss");
  graph_.freeze_if(options.frozen);
  if (options.training) check_norms(graph_, options.backend_options.ranks);
  backend_ = make_backend(options.backend, options.backend_options);
  executor_ =
      make_executor(graph_, *backend_,
                    {.training = options.training, .recompute = recompute, .plan_only = options.plan_only});
  spec_ = {.name = std::move(name),
           .parameters = executor_->parameter_layout(),
           .heads = module_heads(graph_),
           .buffers = executor_->state_layout(),
           .buffer_momenta = batch_norm_momenta(graph_),
           .capturable = true,
           .recomputes_losses = !std::holds_alternative<BoxLoss>(loss_op(graph_, graph_.heads().front()))};
}

void GraphModule::losses_of(std::size_t head, const float* output, const Microbatch& batch, float* losses) {
  if (!host_stream_) host_stream_ = make_stream(Device{});
  if (!host_losses_[head])
    host_losses_[head] =
        std::make_unique<GraphModule>(spec_.name, loss_alone(graph_, graph_.heads()[head]),
                                      ModuleOptions{.backend = "reference", .training = false});
  Executor& loss = host_losses_[head]->executor();
  loss.feed(output, batch.at(spec_.heads[head].target).data, *host_stream_);
  loss.forward({.mode = Mode::evaluate, .rows = batch.rows}, *host_stream_);
  loss.read_losses(losses, *host_stream_);
  host_stream_->synchronize();
}

}  // namespace lockstep::models
