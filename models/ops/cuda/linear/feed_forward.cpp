// The feed-forward part of a transformer block as one kernel: linear, GELU, linear, and perhaps the residual
// sum. GELU runs behind the first product or before the second, its derivative likewise, so the wide
// activation is written once each way and never read alone.
#include <algorithm>
#include <variant>

#include "core/cuda/cuda.h"
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/linear/linear_products.h"

namespace lockstep::models::cuda {
namespace {

class FeedForwardKernel final : public LayersKernel {
 public:
  explicit FeedForwardKernel(const Site& site)
      : LayersKernel(site),
        epilogue_(epilogue_of(site.request.fused[0]->spec)),
        residual_(site.request.fused.size() == 3),
        wide_(shape_of(site, *site.request.node)),
        narrow_(shape_of(site, *site.request.fused[1])),
        second_(make_linear_products(narrow_, site, {}, epilogue_)),
        first_(make_linear_products(wide_, site, second_->activates_input() ? Epilogue{} : epilogue_)) {}

  [[nodiscard]] std::vector<StorageOrderPtr> parameter_storage() const override {
    return std::vector<StorageOrderPtr>((wide_.bias ? 2 : 1) + (narrow_.bias ? 2 : 1));
  }
  [[nodiscard]] std::size_t saved_bytes() const override {
    return kept_bytes() + padded(first_->saved_bytes()) + second_->saved_bytes();
  }
  [[nodiscard]] std::size_t workspace_bytes() const override {
    return scratch_bytes() + (later() ? hidden_bytes() : 0);
  }
  [[nodiscard]] bool backward_needs_input(int input) const override {
    return input == 0 && first_->needs_input();
  }
  [[nodiscard]] bool backward_needs_output() const override { return false; }
  [[nodiscard]] bool gradient_in_place(int input) const override { return residual_ && input == 1; }

  void forward(const Pass& pass, Stream& stream) override {
    first_->forward({.x = in<void>(),
                     .y = later() ? before() : hidden(),
                     .kept = later() ? nullptr : before(),
                     .saved = saved_by_first()},
                    weights(pass, 0, wide_), workspace<void>(), stream);
    second_->forward({.x = later() ? before() : hidden(),
                      .y = out<void>(),
                      .added = residual_ ? in<void>(1) : nullptr,
                      .saved = saved_by_second()},
                     weights(pass, second(), narrow_), workspace<void>(), stream);
  }

  /// The gradient at GELU's input takes the place of GELU's output once that has been read.
  void backward(const Pass& pass, Stream& stream) override {
    void *dy = out_gradient<void>(), *dz = hidden();
    second_->backward({.dy = dy,
                       .x = hidden(),
                       .saved = saved_by_second(),
                       .weight = gradient_slot(pass, second()),
                       .bias = bias_gradient(pass, second(), narrow_),
                       .dx = dz,
                       .made_x = before()},
                      weights(pass, second(), narrow_), workspace<void>(), stream);
    first_->backward({.dy = dz,
                      .activation = second_->undoes_input() ? Epilogue{} : epilogue_,
                      .seen = before(),
                      .x = in<void>(),
                      .saved = saved_by_first(),
                      .weight = gradient_slot(pass, 0),
                      .bias = bias_gradient(pass, 0, wide_),
                      .dx = in_gradient<void>(),
                      .add = adds()},
                     weights(pass, 0, wide_), workspace<void>(), stream);
    if (residual_ && in_gradient<void>(1) != nullptr)
      pass_on(dy, in_gradient<void>(1), narrow_.rows * narrow_.out, compute(), adds(1),
              {device(), lockstep::cuda::native(stream)});
  }

 private:
  static LinearShape shape_of(const Site& site, const Node& node) {
    const auto& op = std::get<Linear>(node.spec);
    const Rows in =
        rows_of(site.request.graph->values()[static_cast<std::size_t>(node.inputs.front())].shape);
    return {in.count, in.width, op.out_features, op.bias};
  }
  [[nodiscard]] std::size_t second() const { return wide_.bias ? 2 : 1; }
  [[nodiscard]] std::size_t hidden_bytes() const {
    return padded(static_cast<std::size_t>(wide_.rows * wide_.out) * size_of(compute()));
  }
  /// GELU runs before the second product, not behind the first: then its output is nowhere, and only its
  /// gradient needs the room, within backward.
  [[nodiscard]] bool later() const { return second_->activates_input(); }
  [[nodiscard]] std::size_t kept_bytes() const { return (later() ? 1 : 2) * hidden_bytes(); }
  [[nodiscard]] std::size_t scratch_bytes() const {
    return padded(std::max(first_->workspace_bytes(), second_->workspace_bytes()));
  }
  /// GELU's input and output.
  [[nodiscard]] void* before() const { return saved<void>(); }
  [[nodiscard]] void* hidden() const {
    return later() ? workspace<void>(scratch_bytes()) : saved<void>(hidden_bytes());
  }
  [[nodiscard]] void* saved_by_first() const { return saved<void>(kept_bytes()); }
  [[nodiscard]] void* saved_by_second() const {
    return saved<void>(kept_bytes() + padded(first_->saved_bytes()));
  }

  Epilogue epilogue_;
  bool residual_;
  LinearShape wide_, narrow_;
  std::unique_ptr<LinearProducts> second_, first_;
};

}  // namespace

std::unique_ptr<Kernel> make_feed_forward(const Site& site) {
  return std::make_unique<FeedForwardKernel>(site);
}

}  // namespace lockstep::models::cuda
