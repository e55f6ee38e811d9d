// Linear layers whose three products multiply fp8 operands: weights and activations in E4M3, gradients in
// E5M2, each with one scale; all else stays in bf16. Backward wants x and W transposed, which forward already
// writes, in half the memory of x itself.
#include <algorithm>
#include <optional>
#include <utility>

#include "core/cuda/cuda.h"
#include "models/ops/cuda/fp8.h"
#include "models/ops/cuda/linear/linear_products.h"

namespace lockstep::models::cuda {
namespace {

/// All operands are fp8, with the summed dimension innermost.
ProductSpec spec_of(std::int64_t m, std::int64_t n, std::int64_t k, Fp8 a, Dtype output) {
  return {.m = m,
          .n = n,
          .k = k,
          .transpose_b = true,
          .input = Dtype::bf16,
          .output = output,
          .a8 = a,
          .b8 = Fp8::e4m3};
}

struct Fp8Plans {
  Product forward, weight, input;
  bool finished;  ///< forward has bias and activation inside
};

std::optional<Fp8Plans> plans_of(const LinearShape& s, const BackendOptions& options,
                                 const Fp8Surroundings& between) {
  const ProductPolicy policy = policy_of(options);
  ProductSpec plain = spec_of(s.rows, s.out, s.in, Fp8::e4m3, Dtype::bf16);
  plain.fast_accumulation = true;
  ProductSpec whole = plain;
  whole.bias = s.bias;
  const Activation activation = between.epilogue.activation;
  if (activation == Activation::gelu_tanh) whole.tail = Tail::gelu;
  if (activation == Activation::relu) whole.tail = Tail::relu;
  std::optional<Product> forward;
  if (whole.tail != Tail::none || activation == Activation::none) forward = Product::try_make(whole, policy);
  const bool finished = forward.has_value();
  if (!finished) forward = Product::try_make(plain, policy);
  auto weight = Product::try_make(spec_of(s.out, s.in, s.rows, Fp8::e5m2, options.gradients), policy);
  ProductSpec back = spec_of(s.rows, s.in, s.out, Fp8::e5m2, Dtype::bf16);
  if (between.fp8_gradient) back.row_a = 2 * s.out;  // as far apart as rows of bf16
  auto input = Product::try_make(back, policy);
  if (!forward || !weight || !input) return std::nullopt;
  return Fp8Plans{std::move(*forward), std::move(*weight), std::move(*input), finished};
}

class Fp8Products final : public LinearProducts {
 public:
  Fp8Products(const LinearShape& shape, const Site& site, const Fp8Surroundings& between, Fp8Plans plans)
      : shape_(shape),
        device_(site.options.device),
        training_(site.request.training),
        between_(between),
        plans_(std::move(plans)) {}

  [[nodiscard]] bool activates_input() const override { return true; }
  [[nodiscard]] bool needs_input() const override { return false; }
  [[nodiscard]] bool undoes_input() const override { return false; }
  [[nodiscard]] std::size_t saved_bytes() const override {
    return sizeof(Saved) + (training_ ? bytes(shape_.rows, shape_.in) + bytes(shape_.out, shape_.in) : 0);
  }
  [[nodiscard]] std::size_t workspace_bytes() const override { return rooms().end; }

  void forward(const Forward& f, const Weights& weights, void* workspace, Stream& stream) override {
    const On on{device_, lockstep::cuda::native(stream)};
    const Rooms at = rooms();
    auto* saved = static_cast<Saved*>(f.saved);
    const Fp8Copy x{.x = f.x,
                    .rows = {shape_.rows, shape_.in},
                    .activation = between_.input_from,
                    .format = Fp8::e4m3,
                    .scale = &saved->x,
                    .same = place(workspace, at.narrow),
                    .transposed = training_ ? transposed_x(saved) : nullptr};
    const Fp8Copy weight{.x = weights.weight,
                         .rows = {shape_.out, shape_.in},
                         .format = Fp8::e4m3,
                         .scale = &saved->weight,
                         .same = place(workspace, at.weight),
                         .transposed = training_ ? transposed_weight(saved) : nullptr};
    to_fp8(x, weight, on);
    plans_.forward.run({.a = x.same,
                        .b = weight.same,
                        .c = f.y,
                        .added = f.added,
                        .bias = weights.bias,
                        .beside = f.kept,
                        .inverse_scale_a = &saved->x.inverse,
                        .inverse_scale_b = &saved->weight.inverse},
                       workspace, stream);
    if (!plans_.finished) finish_forward(f, weights, out_rows(), Dtype::bf16, between_.epilogue, on);
  }

  void backward(const Backward& b, const Weights& /*weights*/, void* workspace, Stream& stream) override {
    const On on{device_, lockstep::cuda::native(stream)};
    auto* saved = static_cast<Saved*>(b.saved);
    const Gradient dy = between_.fp8_gradient ? given(b, workspace, on) : made(b, workspace, on);
    plans_.weight.run({.a = dy.transposed,
                       .b = transposed_x(saved),
                       .c = b.weight.data,
                       .added = b.weight.add ? b.weight.data : nullptr,
                       .inverse_scale_a = dy.inverse_scale,
                       .inverse_scale_b = &saved->x.inverse},
                      workspace, stream);
    if (b.dx == nullptr) return;
    plans_.input.run({.a = dy.rows,
                      .b = transposed_weight(saved),
                      .c = b.dx,
                      .added = b.add ? b.dx : nullptr,
                      .inverse_scale_a = dy.inverse_scale,
                      .inverse_scale_b = &saved->weight.inverse},
                     workspace, stream);
  }

 private:
  /// From forward to backward; x and W follow, transposed.
  struct alignas(256) Saved {
    Fp8Scale x, weight;
  };
  /// Where parts of the workspace begin, behind that of the products. Forward alone needs the weight,
  /// backward alone what follows.
  struct Rooms {
    std::size_t narrow, weight, transposed, sums, scale, end;
  };
  /// dy in E5M2.
  struct Gradient {
    const void *rows, *transposed;
    const float* inverse_scale;
  };

  /// From bf16, with the sum of its columns for the bias.
  Gradient made(const Backward& b, void* workspace, const On& on) const {
    const Rooms at = rooms();
    const Fp8Copy dy{
        .x = b.dy,
        .rows = out_rows(),
        .activation = b.activation,
        .seen = b.seen,
        .format = Fp8::e5m2,
        .scale = reinterpret_cast<Fp8Scale*>(place(workspace, at.scale)),
        .same = b.dx == nullptr ? nullptr : place(workspace, at.narrow),
        .transposed = place(workspace, at.transposed),
        .column_sums = shape_.bias ? reinterpret_cast<float*>(place(workspace, at.sums)) : nullptr};
    to_fp8(dy, on);
    if (shape_.bias) column_totals(dy.column_sums, fp8_tiles(dy.rows), shape_.out, b.bias, on);
    return {dy.same, dy.transposed, &dy.scale->inverse};
  }
  /// As the loss left it.
  Gradient given(const Backward& b, void* workspace, const On& on) const {
    std::byte* transposed = place(workspace, rooms().transposed);
    transpose_fp8(b.dy, 2 * shape_.out, out_rows(), transposed, on);
    return {b.dy, transposed, scale_of_logits(b.dy, shape_.out)};
  }

  static std::size_t bytes(std::int64_t rows, std::int64_t columns) {
    return padded(static_cast<std::size_t>(rows * columns));
  }
  static std::byte* place(void* workspace, std::size_t at) { return static_cast<std::byte*>(workspace) + at; }
  static std::byte* transposed_x(Saved* saved) { return reinterpret_cast<std::byte*>(saved + 1); }
  [[nodiscard]] std::byte* transposed_weight(Saved* saved) const {
    return transposed_x(saved) + bytes(shape_.rows, shape_.in);
  }
  [[nodiscard]] Rows out_rows() const { return {shape_.rows, shape_.out}; }
  [[nodiscard]] Rooms rooms() const {
    const std::int64_t widest = between_.fp8_gradient ? shape_.in : std::max(shape_.in, shape_.out);
    const std::int64_t sums =
        shape_.bias ? fp8_tiles(out_rows()) * static_cast<std::int64_t>(sizeof(float)) : 0;
    Rooms at{};
    at.narrow = kProductWorkspace;
    at.weight = at.transposed = at.narrow + bytes(shape_.rows, training_ ? widest : shape_.in);
    at.sums = at.transposed + (training_ ? bytes(shape_.rows, shape_.out) : 0);
    at.scale = at.sums + bytes(sums, shape_.out);
    at.end = std::max(at.scale + padded(sizeof(Fp8Scale)), at.weight + bytes(shape_.out, shape_.in));
    return at;
  }

  LinearShape shape_;
  Device device_;
  bool training_;
  Fp8Surroundings between_;
  Fp8Plans plans_;
};

}  // namespace

std::unique_ptr<LinearProducts> make_fp8_products(const LinearShape& shape, const Site& site,
                                                  const Fp8Surroundings& between) {
  constexpr std::int64_t kMultiple = 16;  // cuBLASLt's
  if (shape.rows % kMultiple != 0 || shape.in % kMultiple != 0 || shape.out % kMultiple != 0) return nullptr;
  auto plans = plans_of(shape, site.options, between);
  if (!plans) return nullptr;
  return std::make_unique<Fp8Products>(shape, site, between, std::move(*plans));
}

}  // namespace lockstep::models::cuda
