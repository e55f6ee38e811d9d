// The graph builder: appends nodes, names their parameters, and lets shape inference check them.
#include "models/graph/graph.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "core/error.h"
#include "models/graph/shape_inference.h"
#include "models/ops/spatial.h"

namespace lockstep::models {
namespace {

Shape with_microbatch(std::int64_t microbatch, const Shape& sample) {
  std::vector<std::int64_t> extents{microbatch};
  extents.insert(extents.end(), sample.extents().begin(), sample.extents().end());
  return Shape(std::move(extents));
}

bool maps_features(const OpSpec& spec) {
  return std::holds_alternative<Linear>(spec) || std::holds_alternative<Conv2d>(spec) ||
         std::holds_alternative<ConvTranspose2d>(spec);
}

Node make_node(const std::string& name, const OpSpec& spec, std::vector<int> inputs) {
  return Node{.name = name, .spec = spec, .inputs = std::move(inputs), .parameters = {}, .states = {}};
}

}  // namespace

GraphBuilder::GraphBuilder(std::int64_t microbatch) {
  if (microbatch <= 0) {
    throw Error(Fault::config, fmt::format("invalid microbatch size {}", microbatch),
                "use at least one sample per microbatch");
  }
  graph_.microbatch_ = microbatch;
}

int GraphBuilder::input(const Shape& sample, Dtype dtype, const std::string& name) {
  if (std::ranges::any_of(graph_.fed_, [&](int fed) { return value(fed).name == name; }))
    throw Error(Fault::internal, "a graph has one input named '" + name + "'");
  graph_.values_.push_back({name, with_microbatch(graph_.microbatch_, sample), dtype});
  return graph_.fed_.emplace_back(static_cast<int>(graph_.values_.size()) - 1);
}

const ValueSpec& GraphBuilder::value(int index) const {
  if (index < 0 || index >= static_cast<int>(graph_.values_.size())) {
    throw Error(Fault::internal, fmt::format("value {} is not in the graph", index));
  }
  return graph_.values_[static_cast<std::size_t>(index)];
}

const Shape& GraphBuilder::shape(int index) const { return value(index).shape; }

int GraphBuilder::parameter(const std::string& name, const Shape& shape, Init init) {
  for (const auto& other : graph_.parameters_) {
    if (other.name == name) {
      throw Error(Fault::config, fmt::format("two parameters are named '{}'", name),
                  "give each layer a unique name");
    }
  }
  graph_.parameters_.push_back({name, shape, init, shape.rank() >= 2});
  return static_cast<int>(graph_.parameters_.size()) - 1;
}

void GraphBuilder::weight_and_bias(Node& node, const Shape& weight_shape, Init weight, std::int64_t biases,
                                   Init bias) {
  node.parameters.push_back(parameter(node.name + ".weight", weight_shape, weight));
  if (biases > 0) node.parameters.push_back(parameter(node.name + ".bias", Shape{biases}, bias));
}

int GraphBuilder::add(Node node) {
  std::vector<Shape> shapes;
  Dtype dtype = Dtype::f32;
  for (int input : node.inputs) {
    shapes.push_back(value(input).shape);
    const bool ids = std::holds_alternative<Embedding>(node.spec);
    const bool target = is_loss(node.spec) && shapes.size() == 2;
    if (!target && (value(input).dtype == Dtype::i32) != ids) {
      throw Error(Fault::config,
                  fmt::format("node '{}' ({}): input '{}' has dtype {}", node.name, op_name(node.spec),
                              value(input).name, name_of(value(input).dtype)),
                  "pass token ids (i32) to embeddings, and floating-point inputs to all other layers");
    }
  }
  if (std::holds_alternative<TiedLinear>(node.spec)) {
    shapes.push_back(graph_.parameters_[static_cast<std::size_t>(node.parameters.front())].shape);
  }
  graph_.values_.push_back({node.name, infer_shape(node.spec, shapes, node.name), dtype});
  node.output = static_cast<int>(graph_.values_.size()) - 1;
  graph_.nodes_.push_back(std::move(node));
  return graph_.nodes_.back().output;
}

int GraphBuilder::conv2d(int x, const std::string& name, const Conv2d& spec, Init weight, Init bias) {
  Node node = make_node(name, spec, {x});
  const Shape in = shape(x);
  const auto channels = is_spatial(in) && spec.groups > 0 ? in[1] / spec.groups : 0;
  weight_and_bias(node, spatial_shape(spec.out_channels, channels, spec.kernel), weight,
                  spec.bias ? spec.out_channels : 0, bias);
  return add(std::move(node));
}

int GraphBuilder::conv_transpose2d(int x, const std::string& name, const ConvTranspose2d& spec, Init weight,
                                   Init bias) {
  Node node = make_node(name, spec, {x});
  const Shape in = shape(x);
  const auto out = spec.groups > 0 ? spec.out_channels / spec.groups : 0;
  weight_and_bias(node, spatial_shape(is_spatial(in) ? in[1] : 0, out, spec.kernel), weight,
                  spec.bias ? spec.out_channels : 0, bias);
  return add(std::move(node));
}

int GraphBuilder::linear(int x, const std::string& name, const Linear& spec, Init weight, Init bias) {
  Node node = make_node(name, spec, {x});
  const Shape in = shape(x);
  const auto features = in.rank() > 0 ? in[in.rank() - 1] : 0;
  weight_and_bias(node, {spec.out_features, features}, weight, spec.bias ? spec.out_features : 0, bias);
  return add(std::move(node));
}

int GraphBuilder::batch_norm(int x, const std::string& name, const BatchNorm& spec, Init weight) {
  Node node = make_node(name, spec, {x});
  const auto channels = shape(x).rank() >= 2 ? shape(x)[1] : 0;
  weight_and_bias(node, {channels}, weight, channels, Init::constant(0));
  for (const auto& [suffix, start] : {std::pair{".running_mean", 0.f}, std::pair{".running_var", 1.f}}) {
    graph_.states_.push_back({name + suffix, Shape{channels}, Init::constant(start), false});
    node.states.push_back(static_cast<int>(graph_.states_.size()) - 1);
  }
  return add(std::move(node));
}

int GraphBuilder::layer_norm(int x, const std::string& name, const LayerNorm& spec) {
  Node node = make_node(name, spec, {x});
  const auto width = shape(x).rank() > 0 ? shape(x)[shape(x).rank() - 1] : 0;
  weight_and_bias(node, {width}, Init::constant(1), width, Init::constant(0));
  return add(std::move(node));
}

int GraphBuilder::rms_norm(int x, const std::string& name, const RmsNorm& spec) {
  Node node = make_node(name, spec, {x});
  const auto width = shape(x).rank() > 0 ? shape(x)[shape(x).rank() - 1] : 0;
  if (spec.weight) weight_and_bias(node, {width}, Init::constant(1), 0, {});
  return add(std::move(node));
}

int GraphBuilder::embedding(int ids, const std::string& name, const Embedding& spec, Init weight) {
  Node node = make_node(name, spec, {ids});
  weight_and_bias(node, {spec.vocabulary, spec.width}, weight, 0, {});
  return add(std::move(node));
}

int GraphBuilder::position_embedding(int x, const std::string& name, const PositionEmbedding& spec,
                                     Init weight) {
  Node node = make_node(name, spec, {x});
  const auto width = shape(x).rank() > 0 ? shape(x)[shape(x).rank() - 1] : 0;
  weight_and_bias(node, {spec.context, width}, weight, 0, {});
  return add(std::move(node));
}

int GraphBuilder::tied_linear(int x, const std::string& name, const std::string& embedding) {
  const auto shared = std::ranges::find_if(graph_.nodes_, [&](const Node& node) {
    return node.name == embedding && std::holds_alternative<Embedding>(node.spec);
  });
  if (shared == graph_.nodes_.end()) {
    throw Error(Fault::config,
                fmt::format("node '{}' is tied to '{}', which is not an embedding", name, embedding));
  }
  Node node = make_node(name, TiedLinear{}, {x});
  node.parameters = shared->parameters;
  return add(std::move(node));
}

const Node& GraphBuilder::node(const std::string& name) const {
  const auto found = std::ranges::find(graph_.nodes_, name, &Node::name);
  if (found == graph_.nodes_.end()) throw Error(Fault::internal, "the graph has no node '" + name + "'");
  return *found;
}

int GraphBuilder::tied_conv_transpose2d(int x, const std::string& name, const ConvTranspose2d& spec,
                                        const std::string& convolution) {
  const Node& shared = node(convolution);
  const auto* conv = std::get_if<Conv2d>(&shared.spec);
  if (conv == nullptr || spec.bias || !is_spatial(shape(x)) || shape(x)[1] != conv->out_channels ||
      spec.out_channels != shape(shared.inputs.front())[1] || spec.kernel != conv->kernel ||
      spec.groups != conv->groups) {
    throw Error(
        Fault::config,
        fmt::format("node '{}' is tied to '{}', but is not its transpose without a bias", name, convolution));
  }
  Node tied = make_node(name, spec, {x});
  tied.parameters = {shared.parameters.front()};
  return add(std::move(tied));
}

int GraphBuilder::apply(const OpSpec& spec, const std::vector<int>& inputs, const std::string& name) {
  return add(make_node(name, spec, inputs));
}

void GraphBuilder::predict(int index) {
  static_cast<void>(value(index));
  if (graph_.heads_.empty() || graph_.heads_.back().loss >= 0) graph_.heads_.emplace_back();
  graph_.heads_.back().prediction = index;
}

void GraphBuilder::loss(const OpSpec& spec, const HeadOptions& options) {
  if (graph_.heads_.empty() || graph_.heads_.back().loss >= 0 || !is_loss(spec)) {
    throw Error(Fault::internal,
                fmt::format("'{}' is not a loss, or the graph has no prediction", op_name(spec)));
  }
  const bool labels = std::holds_alternative<SoftmaxCrossEntropy>(spec);
  GraphHead& head = graph_.heads_.back();
  head.options = options;
  OpSpec op = spec;
  int compared = head.prediction;
  if (auto* box_loss = std::get_if<BoxLoss>(&op)) {
    const auto decode = std::ranges::find(graph_.nodes_, head.prediction, &Node::output);
    if (decode == graph_.nodes_.end() || !std::holds_alternative<BoxDecode>(decode->spec))
      throw Error(Fault::internal, "a box loss needs decoded boxes as the prediction");
    box_loss->grid = std::get<BoxDecode>(decode->spec).grid;
    compared = decode->inputs.front();
  }
  const ValueSpec prediction = value(compared);
  graph_.values_.push_back({options.target, target_shape(op, prediction.shape, options.name),
                            labels ? Dtype::i32 : prediction.dtype, true});
  head.target = graph_.fed_.emplace_back(static_cast<int>(graph_.values_.size()) - 1);
  head.loss = add(make_node(options.name, op, {compared, head.target}));
}

/// Weights of convolutions and linear layers hold one matrix, those that make queries, keys and values three;
/// the layer that makes the prediction maps to no hidden features.
void GraphBuilder::count_matrices() {
  const auto weight_of = [this](const Node& node) -> ParameterSpec& {
    return graph_.parameters_[static_cast<std::size_t>(node.parameters.front())];
  };
  const auto weight_behind = [this, weight_of](int value) -> ParameterSpec* {
    for (auto node = graph_.nodes_.rbegin(); node != graph_.nodes_.rend(); ++node) {
      if (node->output != value) continue;
      if (maps_features(node->spec)) return &weight_of(*node);
      if (node->inputs.size() != 1 || std::holds_alternative<TiedLinear>(node->spec)) return nullptr;
      value = node->inputs[0];
    }
    return nullptr;
  };
  for (const Node& node : graph_.nodes_) {
    if (maps_features(node.spec)) weight_of(node).matrices = 1;
    if (!std::holds_alternative<CausalAttention>(node.spec)) continue;
    if (ParameterSpec* const joined = weight_behind(node.inputs[0])) joined->matrices = 3;
  }
  for (const GraphHead& head : graph_.heads_)
    if (ParameterSpec* const last = weight_behind(head.prediction);
        last != nullptr && !head.options.auxiliary)
      last->matrices = 0;
}

Graph GraphBuilder::finish() && {
  if (graph_.fed_.empty() || graph_.heads_.empty()) {
    throw Error(Fault::internal, "a graph needs an input and a prediction");
  }
  if (graph_.heads_.size() > 1 && graph_.heads_.back().loss < 0)
    throw Error(Fault::internal, "each of several heads needs a loss");
  count_matrices();
  return std::move(graph_);
}

bool Graph::is_fed(int value) const { return std::ranges::count(fed_, value) > 0; }

bool Graph::is_prediction(int value) const {
  return std::ranges::count(heads_, value, &GraphHead::prediction) > 0;
}

int Graph::head_of_loss(int value) const {
  const auto found = std::ranges::find(heads_, value, &GraphHead::loss);
  return found == heads_.end() ? -1 : static_cast<int>(found - heads_.begin());
}

}  // namespace lockstep::models
