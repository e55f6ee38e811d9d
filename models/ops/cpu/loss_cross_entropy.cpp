// Softmax cross-entropy over rows of K logits (samples, tokens or pixels: channels-last images are rows of
// classes). Backward computes the probabilities again from the logits and the saved log-sum-exp, which is
// kept in two parts (peak, and the logarithm relative to it): their sum would lose the small one at large
// logits. Evaluation does not smooth labels.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <numeric>

#include "core/cpu_dispatch.h"
#include "core/error.h"
#include "models/ops/cpu/element.h"
#include "models/ops/cpu/kernels.h"
#include "models/ops/cpu/parallel.h"
#include "models/ops/cpu/storage.h"

namespace lockstep::models::cpu {
namespace {

/// log(sum(exp(x))) = peak + log_sum, and the sum of x - peak for label smoothing.
struct RowSums {
  float peak, log_sum, sum;
};

template <class T>
LOCKSTEP_HOT_LOOP RowSums row_sums(const T* x, std::int64_t classes) {
  Lanes peaks;
  for (float& peak : peaks.sum) peak = widen(x[0]);
  std::int64_t i = 0;
  for (; i + Lanes::kCount <= classes; i += Lanes::kCount)
    for (int lane = 0; lane < Lanes::kCount; ++lane) {
      const float v = widen(x[i + lane]);
      peaks.sum[lane] = v > peaks.sum[lane] ? v : peaks.sum[lane];
    }
  float peak = widen(x[0]);
  for (; i < classes; ++i) peak = widen(x[i]) > peak ? widen(x[i]) : peak;
  for (float each : peaks.sum) peak = each > peak ? each : peak;
  const float exponents = sum_of(
      classes, [&](std::int64_t k) __attribute__((always_inline)) { return fast_exp(widen(x[k]) - peak); });
  const float sum = sum_of(
      classes, [&](std::int64_t k) __attribute__((always_inline)) { return widen(x[k]) - peak; });
  return {peak, std::log(exponents), sum};
}

/// dx (+)= factor * (softmax(x) - smooth), without the target's own term.
template <class T>
LOCKSTEP_HOT_LOOP void row_gradient(const T* x, T* dx, std::int64_t classes, const float* saved, float factor,
                                    float smooth, bool add) {
  const float peak = saved[0];
  const float log_sum = saved[1];
  for (std::int64_t k = 0; k < classes; ++k) {
    const float d = factor * (fast_exp((widen(x[k]) - peak) - log_sum) - smooth);
    dx[k] = narrow<T>(add ? widen(dx[k]) + d : d);
  }
}

template <class T>
class CrossEntropyKernel final : public CpuKernel {
 public:
  explicit CrossEntropyKernel(const Site& site)
      : CpuKernel(site, Dtype::f32),
        spec_(std::get<SoftmaxCrossEntropy>(site.request.node->spec)),
        rows_(rows_of(site.input())),
        samples_(site.input()[0]) {
    const std::vector<float>& weights = spec_.class_weights;
    if (weighted())
      mean_weight_ =
          std::accumulate(weights.begin(), weights.end(), 0.0F) / static_cast<float>(weights.size());
  }

  [[nodiscard]] std::size_t saved_bytes() const override { return float_bytes(2 * rows_.count); }
  [[nodiscard]] const double* loss_divisor() const override { return &divisor_; }

 private:
  static constexpr std::int64_t kRowsPerTask = 16;

  [[nodiscard]] float smoothing_in(const Pass& pass) const {
    return pass.mode == Mode::evaluate ? 0 : spec_.label_smoothing;
  }
  [[nodiscard]] bool weighted() const { return !spec_.class_weights.empty(); }
  [[nodiscard]] float class_weight(std::int64_t k) const {
    return weighted() ? spec_.class_weights[static_cast<std::size_t>(k)] : 1.0F;
  }
  /// The sum of the labels' weights. Refuses labels before any thread starts, so that the fault reaches the
  /// stream.
  [[nodiscard]] double weigh_labels(std::int64_t rows) const {
    double sum = 0;
    const std::int32_t* targets = in<std::int32_t>(1);
    for (std::int64_t row = 0; row < rows; ++row) {
      const std::int64_t target = targets[row];
      if (target == spec_.ignore_index) continue;
      if (target < 0 || target >= rows_.width)
        throw Error(
            Fault::data,
            fmt::format("row {} has label {}, but there are {} classes", row, target, rows_.width),
            "match the model's number of classes to the dataset, or set ignore_index to the label to skip");
      sum += static_cast<double>(class_weight(target));
    }
    return sum;
  }
  template <class Body>
  void for_rows(const Body& body) const {
    const Cut tasks = cut(rows_.count, kRowsPerTask);
    parallel_for(threads(), tasks.pieces, [&](std::int64_t task) {
      for (std::int64_t i = 0; i < tasks.size(task); ++i) body(tasks.first(task) + i);
    });
  }

  void run_forward(const Pass& pass) override {
    const std::int64_t counted = pass.rows < 0 ? samples_ : std::min(pass.rows, samples_);
    const std::int64_t end = counted * (rows_.count / samples_);
    divisor_ = weigh_labels(end);
    const float smoothing = smoothing_in(pass);
    for_rows(
        [&](std::int64_t row) { out<float>()[row] = row < end ? row_loss(row, smoothing) : kIgnoredRow; });
  }
  float row_loss(std::int64_t row, float smoothing) {
    const std::int64_t target = in<std::int32_t>(1)[row];
    if (target == spec_.ignore_index) return kIgnoredRow;
    const T* x = in<T>() + row * rows_.width;
    const RowSums sums = vectorised<row_sums<T>>(x, rows_.width);
    saved<float>()[2 * row] = sums.peak;
    saved<float>()[2 * row + 1] = sums.log_sum;
    const float own = sums.log_sum - (static_cast<float>(x[target]) - sums.peak);
    const float sum = weighted() && smoothing > 0 ? weighted_sum(x, sums.peak) : sums.sum;
    const float mean = mean_weight_ * sums.log_sum - sum / static_cast<float>(rows_.width);
    return std::max((1 - smoothing) * class_weight(target) * own + smoothing * mean, 0.0F);
  }
  [[nodiscard]] float weighted_sum(const T* x, float peak) const {
    float sum = 0;
    for (std::int64_t k = 0; k < rows_.width; ++k) sum += class_weight(k) * (widen(x[k]) - peak);
    return sum;
  }

  void run_backward(const Pass& pass) override {
    if (in_gradient<T>() == nullptr) return;
    const float share = divisor_ > 0 ? pass.host_loss_scale() / static_cast<float>(divisor_) : 0;
    const float smoothing = smoothing_in(pass);
    for_rows([&](std::int64_t row) { backward_row(row, share, smoothing); });
  }
  void backward_row(std::int64_t row, float share, float smoothing) {
    const T* x = in<T>() + row * rows_.width;
    T* dx = in_gradient<T>() + row * rows_.width;
    if (out<float>()[row] == kIgnoredRow) {
      if (!adds()) std::fill(dx, dx + rows_.width, T(0.0F));
      return;
    }
    const float smooth = smoothing / static_cast<float>(rows_.width);
    const std::int32_t target = in<std::int32_t>(1)[row];
    const float own = (1 - smoothing) * class_weight(target);
    const float factor = weighted() ? share * (own + smoothing * mean_weight_) : share;
    vectorised<row_gradient<T>>(x, dx, rows_.width, saved<float>() + 2 * row, factor,
                                weighted() ? 0.0F : smooth, adds());
    for (std::int64_t k = 0; weighted() && smooth > 0 && k < rows_.width; ++k)
      dx[k] = narrow<T>(widen(dx[k]) - share * smooth * class_weight(k));
    dx[target] = T(static_cast<float>(dx[target]) - share * own);
  }

  SoftmaxCrossEntropy spec_;
  Rows rows_;
  std::int64_t samples_;
  float mean_weight_ = 1;
  double divisor_ = 0;
};

}  // namespace

std::unique_ptr<Kernel> make_softmax_cross_entropy(const Site& site) {
  return make_typed<CrossEntropyKernel>(site);
}

}  // namespace lockstep::models::cpu
