// Linear layers with what may follow them (an activation, a residual sum), and the output layer of a language
// model, tied to an embedding or not. A residual's gradient is the output's own: it stays where it lies.
#include <algorithm>
#include <variant>

#include "core/cuda/cuda.h"
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/linear/linear_products.h"
#include "models/ops/cuda/linear/vocabulary.h"

namespace lockstep::models::cuda {
namespace {

class LinearKernel final : public LayersKernel {
 public:
  LinearKernel(const Site& site, const LinearShape& shape, const TensorLayout& output,
               std::vector<StorageOrderPtr> storage, std::unique_ptr<LinearProducts> products)
      : LayersKernel(site, output),
        shape_(shape),
        storage_(std::move(storage)),
        epilogue_(epilogue_of(site.last().spec)),
        residual_(std::holds_alternative<Add>(site.last().spec)),
        products_(std::move(products)) {}

  [[nodiscard]] std::vector<StorageOrderPtr> parameter_storage() const override { return storage_; }
  [[nodiscard]] std::size_t saved_bytes() const override { return kept_bytes() + products_->saved_bytes(); }
  [[nodiscard]] std::size_t workspace_bytes() const override { return products_->workspace_bytes(); }
  [[nodiscard]] bool backward_needs_input(int input) const override {
    return input == 0 && products_->needs_input();
  }
  [[nodiscard]] bool backward_needs_output() const override { return activates() && !keeps(); }
  [[nodiscard]] bool gradient_in_place(int input) const override { return residual_ && input == 1; }

  void forward(const Pass& pass, Stream& stream) override {
    products_->forward({.x = in<void>(),
                        .y = out<void>(),
                        .added = residual_ ? in<void>(1) : nullptr,
                        .kept = keeps() ? saved<void>() : nullptr,
                        .saved = saved<void>(kept_bytes())},
                       weights(pass, 0, shape_), workspace<void>(), stream);
  }

  void backward(const Pass& pass, Stream& stream) override {
    void* dy = out_gradient<void>();
    products_->backward({.dy = dy,
                         .activation = epilogue_,
                         .seen = keeps() ? saved<void>() : out<void>(),
                         .x = in<void>(),
                         .saved = saved<void>(kept_bytes()),
                         .weight = gradient_slot(pass, 0),
                         .bias = bias_gradient(pass, 0, shape_),
                         .dx = in_gradient<void>(),
                         .add = adds()},
                        weights(pass, 0, shape_), workspace<void>(), stream);
    if (residual_ && in_gradient<void>(1) != nullptr)
      pass_on(dy, in_gradient<void>(1), shape_.rows * shape_.out, compute(), adds(1),
              {device(), lockstep::cuda::native(stream)});
  }

 private:
  [[nodiscard]] bool activates() const { return epilogue_.activation != Activation::none; }
  /// GELU's backward needs its input; the ReLUs' only the output.
  [[nodiscard]] bool keeps() const { return reads_input(epilogue_); }
  [[nodiscard]] std::size_t kept_bytes() const {
    return keeps() ? padded(static_cast<std::size_t>(shape_.rows * shape_.out) * size_of(compute())) : 0;
  }

  LinearShape shape_;
  std::vector<StorageOrderPtr> storage_;
  Epilogue epilogue_;
  bool residual_;
  std::unique_ptr<LinearProducts> products_;
};

/// Padded columns are only for who knows them; a soft cap keeps them.
bool only_losses_read(const Graph& graph, int value) {
  return std::ranges::all_of(graph.nodes(), [&](const Node& node) {
    return std::holds_alternative<SoftmaxCrossEntropy>(node.spec) ||
           std::ranges::find(node.inputs, value) == node.inputs.end() ||
           (std::holds_alternative<SoftCap>(node.spec) && only_losses_read(graph, node.output));
  });
}
/// Then the loss alone makes the gradient.
bool one_loss_reads(const Graph& graph, int value) {
  const auto reads = [&](const Node& node) {
    return std::ranges::find(node.inputs, value) != node.inputs.end();
  };
  return std::ranges::count_if(graph.nodes(), reads) == 1 &&
         std::holds_alternative<SoftmaxCrossEntropy>(std::ranges::find_if(graph.nodes(), reads)->spec);
}

/// Scores of a large vocabulary in fp8, with their gradient; null where that cannot be, or nobody trains.
std::unique_ptr<Kernel> make_fp8_scores(const Site& site, const Rows& in, std::int64_t vocabulary) {
  if (!site.options.fp8 || !site.options.fp8_scores || !site.request.training ||
      vocabulary < kFp8Vocabulary || !one_loss_reads(*site.request.graph, site.request.node->output))
    return nullptr;
  const TensorLayout output = padded_logits(site.output(), Dtype::bf16, true);
  const LinearShape shape{in.count, in.width, row_step(output), false};
  auto products = make_fp8_products(shape, site, {.fp8_gradient = true});
  if (!products) return nullptr;
  return std::make_unique<LinearKernel>(site, shape, output,
                                        std::vector<StorageOrderPtr>{padded_embedding(vocabulary, in.width)},
                                        std::move(products));
}

}  // namespace

std::unique_ptr<Kernel> make_linear(const Site& site) {
  const auto& op = std::get<Linear>(site.request.node->spec);
  const bool vocabulary = !op.bias && only_losses_read(*site.request.graph, site.request.node->output);
  if (vocabulary && site.request.fused.empty()) return make_tied_linear(site);
  const Rows in = rows_of(site.input());
  const LinearShape shape{in.count, in.width, op.out_features, op.bias};
  return std::make_unique<LinearKernel>(site, shape, activation(site.output(), site.options.compute),
                                        std::vector<StorageOrderPtr>(op.bias ? 2 : 1),
                                        make_linear_products(shape, site, epilogue_of(site.last().spec)));
}

std::unique_ptr<Kernel> make_tied_linear(const Site& site) {
  const Rows in = rows_of(site.input());
  const std::int64_t vocabulary = rows_of(site.output()).width;
  if (auto made = make_fp8_scores(site, in, vocabulary)) return made;
  const bool padded = only_losses_read(*site.request.graph, site.request.node->output);
  const TensorLayout output = padded ? padded_logits(site.output(), site.options.compute)
                                     : TensorLayout{site.output(), site.options.compute, nullptr};
  const LinearShape shape{in.count, in.width, row_step(output), false};
  BackendOptions options = site.options;
  options.fp8 = false;  // scores need more bits than features
  const Site plain{site.request, options};
  return std::make_unique<LinearKernel>(plain, shape, output,
                                        std::vector<StorageOrderPtr>{padded_embedding(vocabulary, in.width)},
                                        make_linear_products(shape, plain, {}));
}

}  // namespace lockstep::models::cuda
