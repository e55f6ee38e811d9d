// A model as a static graph: nodes with fixed shapes, built once, run many times. The graph holds no data; an
// Executor plans memory and kernels for it on a backend.
#pragma once

#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <vector>

#include "core/dtype.h"
#include "core/shape.h"
#include "core/tensor/microbatch.h"
#include "models/ops/spec.h"

namespace lockstep::models {

/// How a parameter starts: every element is f(seed, "init:" + slot name, canonical index).
struct Init {
  enum class Kind : std::uint8_t {
    constant,
    normal,
    uniform,
    whitening,  ///< from samples (models/graph/whitening.h); until they come, normal
  };
  Kind kind = Kind::constant;
  /// The constant, the standard deviation, the bound of [-bound, bound), or what whitening adds to variances.
  float value = 0;
  bool identity = false;  ///< a convolution's first outputs start as its inputs, the others as said
  bool fixed = false;     ///< it stays as it starts: no optimizer moves it
  static Init constant(float value) { return {Kind::constant, value}; }
  static Init normal(float deviation) { return {Kind::normal, deviation}; }
  static Init uniform(float bound) { return {Kind::uniform, bound}; }
  static Init whitening(float epsilon) { return {Kind::whitening, epsilon, false, true}; }
};

struct ParameterSpec {
  std::string name;  ///< PyTorch's
  Shape shape;
  Init init = {};
  bool decays = true;
  int matrices = 0;     ///< see lockstep::Slot
  bool frozen = false;  ///< by the user
  [[nodiscard]] bool trains() const noexcept { return !frozen && !init.fixed; }
};
struct ValueSpec {
  std::string name;
  Shape shape;  ///< with the microbatch axis
  Dtype dtype = Dtype::f32;
  bool target = false;  ///< of a loss: kept in full precision
};
struct Node {
  std::string name;  ///< "layer1.0.conv1"
  OpSpec spec;
  std::vector<int> inputs;      ///< values
  int output = -1;              ///< value
  std::vector<int> parameters;  ///< of Graph::parameters(); a tied one appears in two nodes
  std::vector<int> states;
};

/// The names and the weight of a head; see models::Head.
struct HeadOptions {
  std::string name = "loss";
  std::string target = kTargetTensor;
  float weight = 1;
  std::string metric = "auto";
  bool auxiliary = false;
};
/// The values of a head. Without a loss, `target` and `loss` are -1.
struct GraphHead {
  int prediction = -1, target = -1;
  int loss = -1;  ///< one per row
  HeadOptions options = {};
};

class Graph {
 public:
  [[nodiscard]] std::int64_t microbatch() const noexcept { return microbatch_; }
  [[nodiscard]] std::span<const Node> nodes() const noexcept { return nodes_; }  ///< in a valid forward order
  [[nodiscard]] std::span<const ValueSpec> values() const noexcept { return values_; }
  [[nodiscard]] std::span<const ParameterSpec> parameters() const noexcept { return parameters_; }
  [[nodiscard]] std::span<const ParameterSpec> states() const noexcept { return states_; }
  [[nodiscard]] std::span<const GraphHead> heads() const noexcept { return heads_; }
  /// Inputs and targets, each named after the batch tensor that feeds it.
  [[nodiscard]] std::span<const int> fed() const noexcept { return fed_; }
  [[nodiscard]] bool is_fed(int value) const;
  [[nodiscard]] bool is_prediction(int value) const;
  /// The head whose losses `value` holds, or -1.
  [[nodiscard]] int head_of_loss(int value) const;
  /// The first input, and the values of the first head.
  [[nodiscard]] int input() const noexcept { return fed_.front(); }
  [[nodiscard]] int target() const noexcept { return heads_.front().target; }
  [[nodiscard]] int prediction() const noexcept { return heads_.front().prediction; }
  [[nodiscard]] int loss() const noexcept { return heads_.front().loss; }
  /// Excludes parameters from training by name. Call before an executor is made.
  void freeze_if(const std::function<bool(const std::string&)>& frozen) {
    for (ParameterSpec& parameter : parameters_)
      parameter.frozen = parameter.frozen || frozen(parameter.name);
  }

 private:
  friend class GraphBuilder;
  std::int64_t microbatch_ = 0;
  std::vector<Node> nodes_;
  std::vector<ValueSpec> values_;
  std::vector<ParameterSpec> parameters_, states_;
  std::vector<int> fed_;
  std::vector<GraphHead> heads_;
};

/// Adds nodes one after another; each call infers and checks shapes and throws Fault::config naming the node
/// when they do not fit. Values are handles (ints). Parameter names are `node + ".weight"` and so on.
class GraphBuilder {
 public:
  explicit GraphBuilder(std::int64_t microbatch);

  /// Adds an input; `sample` is the shape of one sample.
  int input(const Shape& sample, Dtype dtype, const std::string& name = kInputTensor);
  /// Weighted ops take the initial weight; biases start at `bias_init`, norms at weight `weight_init` and
  /// bias 0.
  int conv2d(int x, const std::string& name, const Conv2d& spec, Init weight, Init bias = {});
  int conv_transpose2d(int x, const std::string& name, const ConvTranspose2d& spec, Init weight,
                       Init bias = {});
  int linear(int x, const std::string& name, const Linear& spec, Init weight, Init bias = {});
  int batch_norm(int x, const std::string& name, const BatchNorm& spec, Init weight = Init::constant(1));
  int layer_norm(int x, const std::string& name, const LayerNorm& spec = {});
  int rms_norm(int x, const std::string& name, const RmsNorm& spec = {});
  int embedding(int ids, const std::string& name, const Embedding& spec, Init weight);
  int position_embedding(int x, const std::string& name, const PositionEmbedding& spec, Init weight);
  /// `embedding` is the name of the Embedding node whose weight is shared.
  int tied_linear(int x, const std::string& name, const std::string& embedding);
  /// `convolution` is the name of the Conv2d node whose weight is shared. `spec` must have no bias.
  int tied_conv_transpose2d(int x, const std::string& name, const ConvTranspose2d& spec,
                            const std::string& convolution);
  /// Ops without parameters.
  int apply(const OpSpec& spec, const std::vector<int>& inputs, const std::string& name);

  [[nodiscard]] const Shape& shape(int value) const;
  /// Valid until the next node is added. Throws Fault::internal if there is none of that name.
  [[nodiscard]] const Node& node(const std::string& name) const;
  /// The prediction of the last head.
  [[nodiscard]] int prediction() const { return graph_.heads_.back().prediction; }
  void predict(int index);  ///< marks the prediction of the current head
  /// Completes the current head with a loss and a new target value. The next predict() starts another head.
  /// A BoxLoss needs the output of a BoxDecode as the prediction, and reads the input of that node.
  void loss(const OpSpec& spec, const HeadOptions& options = {});
  /// The graph. Throws Fault::internal without an input or a prediction.
  [[nodiscard]] Graph finish() &&;

 private:
  const ValueSpec& value(int index) const;
  int add(Node node);
  int parameter(const std::string& name, const Shape& shape, Init init);
  void weight_and_bias(Node& node, const Shape& weight_shape, Init weight, std::int64_t biases, Init bias);
  void count_matrices();
  Graph graph_;
};

}  // namespace lockstep::models
