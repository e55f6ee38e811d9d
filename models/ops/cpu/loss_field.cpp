// Losses between fields, a row per sample: mean squared error, smooth L1 and binary cross-entropy. Targets
// are f32 whatever the compute dtype. A sample is first taken as whole: only one whose loss is NaN is
// searched for missing targets.
#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>

#include "core/cpu_dispatch.h"
#include "models/ops/cpu/element.h"
#include "models/ops/cpu/kernels.h"
#include "models/ops/cpu/parallel.h"

namespace lockstep::models::cpu {
namespace {

struct Squared {
  LOCKSTEP_INLINE static float value(float x, float target, float) { return (x - target) * (x - target); }
  LOCKSTEP_INLINE static float slope(float x, float target, float) { return 2 * (x - target); }
};
/// Quadratic within beta, then linear (Girshick 2015).
struct Smooth {
  LOCKSTEP_INLINE static float value(float x, float target, float beta) {
    const float size = std::fabs(x - target);
    return size < beta ? size * size / (2 * beta) : size - beta / 2;
  }
  LOCKSTEP_INLINE static float slope(float x, float target, float beta) {
    const float s = (x - target) / beta;
    const float low = s < -1 ? -1 : s;
    return low > 1 ? 1 : low;
  }
};
/// Binary cross-entropy of a logit, in a form that cannot overflow.
struct Logistic {
  LOCKSTEP_INLINE static float value(float x, float target, float) {
    return std::max(x, 0.0F) - x * target + std::log1p(fast_exp(-std::fabs(x)));
  }
  LOCKSTEP_INLINE static float slope(float x, float target, float) { return 1 / (1 + fast_exp(-x)) - target; }
};

/// `value` where there is a target, else 0. By bits: from a choice between floats GCC 12 makes AVX2 code that
/// loses terms of sums (with -fno-trapping-math).
LOCKSTEP_INLINE float if_target(float target, float value) {
  const std::uint32_t keep = std::isnan(target) ? 0U : ~0U;
  return std::bit_cast<float>(std::bit_cast<std::uint32_t>(value) & keep);
}

template <class F, class T>
LOCKSTEP_HOT_LOOP float row_value(const T* x, const float* target, std::int64_t count, float beta) {
  return sum_of(
      count, [&](std::int64_t i)
                 __attribute__((always_inline)) { return F::value(widen(x[i]), target[i], beta); });
}

/// The same over elements with a target.
template <class F, class T>
LOCKSTEP_HOT_LOOP float row_value_with_gaps(const T* x, const float* target, std::int64_t count, float beta) {
  return sum_of(
      count, [&](std::int64_t i) __attribute__((always_inline)) {
        return if_target(target[i], F::value(widen(x[i]), target[i], beta));
      });
}

/// Long rows are summed block by block, then in f64.
constexpr std::int64_t kBlock = 4096;
template <class F, class T>
float row_loss(const T* x, const float* target, std::int64_t count, float beta) {
  double sum = 0;
  for (std::int64_t at = 0; at < count; at += kBlock)
    sum += vectorised<row_value<F, T>>(x + at, target + at, std::min(kBlock, count - at), beta);
  return static_cast<float>(sum / static_cast<double>(count));
}

std::int64_t count_targets(const float* target, std::int64_t count) {
  return std::count_if(target, target + count, [](float value) { return !std::isnan(value); });
}

/// The mean over the `targets` elements that have one.
template <class F, class T>
float row_loss_with_gaps(const T* x, const float* target, std::int64_t count, std::int64_t targets,
                         float beta) {
  if (targets == 0) return kIgnoredRow;
  double sum = 0;
  for (std::int64_t at = 0; at < count; at += kBlock)
    sum += vectorised<row_value_with_gaps<F, T>>(x + at, target + at, std::min(kBlock, count - at), beta);
  return static_cast<float>(sum / static_cast<double>(targets));
}

template <class F, class T, bool kAdd, bool kGaps>
LOCKSTEP_HOT_LOOP void field_row_gradient(const T* x, const float* target, T* dx, std::int64_t count,
                                          float share, float beta) {
  for (std::int64_t i = 0; i < count; ++i) {
    float d = share * F::slope(widen(x[i]), target[i], beta);
    if constexpr (kGaps) d = if_target(target[i], d);
    dx[i] = narrow<T>(kAdd ? widen(dx[i]) + d : d);
  }
}

template <class F, class T>
class FieldLoss : public CpuKernel {
 public:
  FieldLoss(const Site& site, float beta)
      : CpuKernel(site, Dtype::f32),
        samples_(site.input()[0]),
        elements_(site.input().count() / site.input()[0]),
        beta_(beta) {}

  /// How many elements of each sample have a target.
  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(samples_) * sizeof(std::int64_t);
  }

 private:
  void run_forward(const Pass& pass) override {
    const std::int64_t counted = pass.rows < 0 ? samples_ : std::min(pass.rows, samples_);
    parallel_for(threads(), samples_,
                 [&](std::int64_t n) { out<float>()[n] = n < counted ? sample_loss(n) : kIgnoredRow; });
  }
  float sample_loss(std::int64_t n) {
    const T* x = in<T>() + n * elements_;
    const float* target = in<float>(1) + n * elements_;
    std::int64_t& targets = saved<std::int64_t>()[n];
    targets = elements_;
    const float loss = row_loss<F>(x, target, elements_, beta_);
    if (!std::isnan(loss)) return loss;
    targets = count_targets(target, elements_);
    return targets == elements_ ? loss : row_loss_with_gaps<F>(x, target, elements_, targets, beta_);
  }
  void run_backward(const Pass& pass) override {
    if (in_gradient<T>() == nullptr) return;
    const auto ignored = std::count(out<float>(), out<float>() + samples_, kIgnoredRow);
    const auto counted = static_cast<double>(std::max<std::int64_t>(samples_ - ignored, 1));
    parallel_for(threads(), samples_,
                 [&](std::int64_t n) { backward_row(n, counted, pass.host_loss_scale()); });
  }
  void backward_row(std::int64_t n, double counted, double scale) {
    const std::int64_t at = n * elements_;
    T* dx = in_gradient<T>() + at;
    const bool counts = out<float>()[n] != kIgnoredRow;
    if (!counts && !adds()) std::fill(dx, dx + elements_, T(0.0F));
    if (!counts) return;
    const std::int64_t targets = saved<std::int64_t>()[n];
    const auto share = static_cast<float>(scale / (counted * static_cast<double>(targets)));
    const bool gaps = targets < elements_;
    const auto run = adds() ? (gaps ? vectorised<field_row_gradient<F, T, true, true>>
                                    : vectorised<field_row_gradient<F, T, true, false>>)
                            : (gaps ? vectorised<field_row_gradient<F, T, false, true>>
                                    : vectorised<field_row_gradient<F, T, false, false>>);
    run(in<T>() + at, in<float>(1) + at, dx, elements_, share, beta_);
  }
  std::int64_t samples_, elements_;
  float beta_;
};

template <class T>
using SquaredLoss = FieldLoss<Squared, T>;
template <class T>
using SmoothLoss = FieldLoss<Smooth, T>;
template <class T>
using LogisticLoss = FieldLoss<Logistic, T>;

}  // namespace

std::unique_ptr<Kernel> make_mean_squared_error(const Site& site) {
  return make_typed<SquaredLoss>(site, 0.0F);
}

std::unique_ptr<Kernel> make_binary_cross_entropy(const Site& site) {
  return make_typed<LogisticLoss>(site, 0.0F);
}

std::unique_ptr<Kernel> make_smooth_l1(const Site& site) {
  return make_typed<SmoothLoss>(site, std::get<SmoothL1>(site.request.node->spec).beta);
}

}  // namespace lockstep::models::cpu
