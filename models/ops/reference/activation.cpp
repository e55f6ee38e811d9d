// Element-wise functions.
#include <cmath>
#include <functional>
#include <numbers>

#include "models/ops/reference/kernel_base.h"
#include "models/ops/reference/kernels.h"

namespace lockstep::models::reference {
namespace {

/// y = max(x, 0). Backward reads y, so that y may take the place of x.
template <class T>
class ReluKernel final : public ReferenceKernel<T> {
 public:
  ReluKernel(const Relu&, const KernelRequest& request) : ReferenceKernel<T>(request) {}
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool in_place() const override { return true; }

 private:
  void compute() override {
    for (std::int64_t i = 0; i < this->shape().count(); ++i)
      this->y()[i] = this->x()[i] > 0 ? this->x()[i] : T{0};
  }
  void differentiate() override {
    for (std::int64_t i = 0; i < this->shape().count(); ++i)
      this->dx()[i] += this->y()[i] > 0 ? this->dy()[i] : T{0};
  }
};

template <class T>
Tangent<T> activate(const LeakyRelu& op, T x) {
  const T slope = x > 0 ? T{1} : static_cast<T>(op.slope);
  return {slope * x, slope};
}

/// x Phi(x), exactly by erf (Hendrycks & Gimpel 2016).
template <class T>
Tangent<T> exact_gelu(T x) {
  const T twice_phi = 1 + std::erf(x / std::numbers::sqrt2_v<T>);
  const T density = std::exp(-x * x / 2) * std::numbers::inv_sqrtpi_v<T> / std::numbers::sqrt2_v<T>;
  return {x * twice_phi / 2, twice_phi / 2 + x * density};
}

/// The paper's approximation, used by GPT-2, is x (1 + tanh(u)) / 2 with u = sqrt(2 / pi) (x + 0.044715 x^3).
template <class T>
Tangent<T> activate(const Gelu& op, T x) {
  if (!op.tanh) return exact_gelu(x);
  constexpr T kScale = std::numbers::sqrt2_v<T> * std::numbers::inv_sqrtpi_v<T>;
  constexpr T kCubic = static_cast<T>(0.044715L);
  const T t = std::tanh(kScale * (x + kCubic * x * x * x));
  return {x * (1 + t) / 2, (1 + t) / 2 + x * (1 - t * t) * kScale * (1 + 3 * kCubic * x * x) / 2};
}

/// y = max(x, 0)^2.
template <class T>
Tangent<T> activate(const SquaredRelu&, T x) {
  const T above = x > 0 ? x : T{0};
  return {above * above, 2 * above};
}

/// y = cap tanh(x / cap).
template <class T>
Tangent<T> activate(const SoftCap& op, T x) {
  const T cap = static_cast<T>(op.cap), share = std::tanh(x / cap);
  return {cap * share, 1 - share * share};
}

/// Applies activate() of its operation to each element.
template <class T>
class ElementwiseKernel final : public ReferenceKernel<T> {
 public:
  template <class Op>
  ElementwiseKernel(const Op& op, const KernelRequest& request)
      : ReferenceKernel<T>(request), at_([op](T x) { return activate(op, x); }) {}
  [[nodiscard]] bool backward_needs_output() const override { return false; }

 private:
  void compute() override {
    for (std::int64_t i = 0; i < this->shape().count(); ++i) this->y()[i] = at_(this->x()[i]).value;
  }
  void differentiate() override {
    for (std::int64_t i = 0; i < this->shape().count(); ++i)
      this->dx()[i] += at_(this->x()[i]).slope * this->dy()[i];
  }

  std::function<Tangent<T>(T)> at_;
};

}  // namespace

LOCKSTEP_REFERENCE_KERNEL(Relu, ReluKernel);
LOCKSTEP_REFERENCE_KERNEL(LeakyRelu, ElementwiseKernel);
LOCKSTEP_REFERENCE_KERNEL(Gelu, ElementwiseKernel);
LOCKSTEP_REFERENCE_KERNEL(SquaredRelu, ElementwiseKernel);
LOCKSTEP_REFERENCE_KERNEL(SoftCap, ElementwiseKernel);

}  // namespace lockstep::models::reference
