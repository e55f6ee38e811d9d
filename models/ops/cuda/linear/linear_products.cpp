#include "models/ops/cuda/linear/linear_products.h"

#include <optional>

#include "core/cuda/cuda.h"

namespace lockstep::models::cuda {
namespace {

/// What cuBLASLt itself can do behind a product. Its GELU is made for 16-bit accuracy.
Tail tail_of(const Epilogue& epilogue, Dtype dtype) {
  if (epilogue.activation == Activation::relu) return Tail::relu;
  if (epilogue.activation == Activation::gelu_tanh && dtype != Dtype::f32) return Tail::gelu;
  return Tail::none;
}

/// Rows whose width no 16 bytes divide put every other address off.
std::size_t alignment_of(std::int64_t in, std::int64_t out, Dtype dtype) {
  const std::size_t element = size_of(dtype);
  std::size_t alignment = 16;
  while (alignment > element && (static_cast<std::size_t>(in) * element % alignment != 0 ||
                                 static_cast<std::size_t>(out) * element % alignment != 0))
    alignment /= 2;
  return alignment;
}

ProductSpec forward_spec(const LinearShape& shape, Dtype dtype) {
  return {.m = shape.rows,
          .n = shape.out,
          .k = shape.in,
          .transpose_b = true,
          .input = dtype,
          .output = dtype,
          .alignment = alignment_of(shape.in, shape.out, dtype)};
}
ProductSpec weight_spec(const LinearShape& shape, Dtype dtype, Dtype gradients) {
  return {.m = shape.out,
          .n = shape.in,
          .k = shape.rows,
          .transpose_a = true,
          .input = dtype,
          .output = gradients,
          .alignment = alignment_of(shape.in, shape.out, dtype)};
}
ProductSpec input_spec(const LinearShape& shape, Dtype dtype) {
  return {.m = shape.rows,
          .n = shape.in,
          .k = shape.out,
          .input = dtype,
          .output = dtype,
          .alignment = alignment_of(shape.in, shape.out, dtype)};
}

/// In the compute dtype.
class PlainProducts final : public LinearProducts {
 public:
  PlainProducts(const LinearShape& shape, const BackendOptions& options, const Epilogue& epilogue,
                const Epilogue& input_from)
      : shape_(shape),
        dtype_(options.compute),
        device_(options.device),
        epilogue_(epilogue),
        input_from_(input_from) {
    const ProductPolicy policy = policy_of(options);
    ProductSpec forward = forward_spec(shape, dtype_);
    forward.tail = tail_of(epilogue, dtype_);
    forward.bias = shape.bias;
    if (forward.tail != Tail::none || epilogue.activation == Activation::none)
      forward_ = Product::try_make(forward, policy);
    if (!forward_) forward_plain_.emplace(forward_spec(shape, dtype_), policy);
    weight_.emplace(weight_spec(shape, dtype_, options.gradients), policy);
    ProductSpec input = input_spec(shape, dtype_);
    input.tail = Tail::gelu_gradient;
    if (tail_of(input_from, dtype_) == Tail::gelu) input_ = Product::try_make(input, policy);
    if (!input_) input_plain_.emplace(input_spec(shape, dtype_), policy);
  }

  [[nodiscard]] std::size_t workspace_bytes() const override {
    return kProductWorkspace + (shape_.bias ? column_sums_bytes(out_rows()) : 0);
  }

  void forward(const Forward& f, const Weights& weights, void* workspace, Stream& stream) override {
    const Product::Operands operands{
        .a = f.x, .b = weights.weight, .c = f.y, .added = f.added, .bias = weights.bias, .beside = f.kept};
    if (forward_) return forward_->run(operands, workspace, stream);
    forward_plain_->run(operands, workspace, stream);
    finish_forward(f, weights, {shape_.rows, shape_.out}, dtype_, epilogue_, on(stream));
  }

  void backward(const Backward& b, const Weights& weights, void* workspace, Stream& stream) override {
    if (b.activation.activation != Activation::none)
      activation_gradient(b.seen, b.dy, b.dy, false, shape_.rows * shape_.out, dtype_, b.activation,
                          on(stream));
    weight_->run({.a = b.dy, .b = b.x, .c = b.weight.data, .added = b.weight.add ? b.weight.data : nullptr},
                 workspace, stream);
    if (shape_.bias)
      column_sums(b.dy, out_rows(), dtype_, b.bias, static_cast<std::byte*>(workspace) + kProductWorkspace,
                  on(stream));
    if (b.dx != nullptr) input_gradient(b, weights, workspace, stream);
  }

 private:
  [[nodiscard]] Rows out_rows() const { return {shape_.rows, shape_.out}; }
  [[nodiscard]] On on(Stream& stream) const { return {device_, lockstep::cuda::native(stream)}; }

  /// dx (+)= dy W, times the derivative of what made x.
  void input_gradient(const Backward& b, const Weights& weights, void* workspace, Stream& stream) const {
    Product::Operands operands{.a = b.dy, .b = weights.weight, .c = b.dx, .added = b.add ? b.dx : nullptr};
    if (input_) {
      operands.beside = const_cast<void*>(b.made_x);
      return input_->run(operands, workspace, stream);
    }
    input_plain_->run(operands, workspace, stream);
    if (input_from_.activation != Activation::none)
      activation_gradient(b.made_x, b.dx, b.dx, false, shape_.rows * shape_.in, dtype_, input_from_,
                          on(stream));
  }

  LinearShape shape_;
  Dtype dtype_;
  Device device_;
  Epilogue epilogue_, input_from_;
  std::optional<Product> forward_, forward_plain_, weight_, input_, input_plain_;
};

}  // namespace

ProductPolicy policy_of(const BackendOptions& options) {
  return {.device = options.device, .tf32 = options.tf32, .tune = options.tune};
}

void finish_forward(const LinearProducts::Forward& f, const LinearProducts::Weights& weights,
                    const Rows& rows, Dtype dtype, const Epilogue& epilogue, const On& on) {
  if (weights.wide_bias == nullptr && epilogue.activation == Activation::none) return;
  bias_activation(f.y, f.y, f.kept, weights.wide_bias, rows, dtype, epilogue, on);
}

std::unique_ptr<LinearProducts> make_linear_products(const LinearShape& shape, const Site& site,
                                                     const Epilogue& epilogue, const Epilogue& input_from) {
  if (site.options.fp8)
    if (auto made = make_fp8_products(shape, site, {epilogue, input_from})) return made;
  return std::make_unique<PlainProducts>(shape, site.options, epilogue, input_from);
}

}  // namespace lockstep::models::cuda
