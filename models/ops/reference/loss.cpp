// Losses: a number per row, and the gradient of their mean over the rows that count. A row that does not
// count holds kIgnoredRow, from which backward knows it.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <functional>

#include "core/error.h"
#include "models/ops/reference/kernel_base.h"
#include "models/ops/reference/kernels.h"

namespace lockstep::models::reference {
namespace {

template <class T>
class LossKernel : public ReferenceKernel<T> {
 public:
  using ReferenceKernel<T>::ReferenceKernel;
  [[nodiscard]] const double* loss_divisor() const final { return &divisor_; }

 protected:
  /// The loss of one row, or kIgnoredRow.
  virtual T row_loss(std::int64_t row) = 0;
  /// Adds share * (gradient of the row's loss) to the prediction's gradient.
  virtual void row_gradient(std::int64_t row, T share) = 0;
  /// What a row that counts adds to the divisor of the mean.
  [[nodiscard]] virtual T row_weight(std::int64_t /*row*/) const { return 1; }
  [[nodiscard]] std::int64_t rows() const { return this->output_shape()[0]; }

 private:
  void compute() final {
    const std::int64_t samples = this->shape()[0];
    const std::int64_t counted = this->pass().rows < 0 ? samples : this->pass().rows;
    const std::int64_t end = std::min(counted, samples) * (rows() / samples);
    divisor_ = 0;
    for (std::int64_t row = 0; row < rows(); ++row) {
      this->y()[row] = row < end ? row_loss(row) : static_cast<T>(kIgnoredRow);
      if (counts(row)) divisor_ += static_cast<double>(row_weight(row));
    }
  }
  void differentiate() final {
    const auto scale = static_cast<T>(this->pass().host_loss_scale());
    for (std::int64_t row = 0; row < rows() && divisor_ > 0; ++row) {
      if (counts(row)) row_gradient(row, scale / static_cast<T>(divisor_));
    }
  }
  [[nodiscard]] bool counts(std::int64_t row) const { return this->y()[row] != static_cast<T>(kIgnoredRow); }

  double divisor_ = 0;
};

/// -sum_k w_k q_k log softmax(x)_k with class weights w and q = (1 - s) [k is the target] + s / K for label
/// smoothing s, which is 0 in evaluation.
template <class T>
class CrossEntropyKernel final : public LossKernel<T> {
 public:
  CrossEntropyKernel(const SoftmaxCrossEntropy& op, const KernelRequest& request)
      : LossKernel<T>(request), op_(op), smoothing_(static_cast<T>(op.label_smoothing)) {
    const Shape& x = this->shape();
    const bool planes = is_spatial(x);
    classes_ = planes ? x[1] : x[x.rank() - 1];
    stride_ = planes ? pixels_of(x) : 1;
  }

 private:
  /// Element of class 0 of a row; class k lies k * stride_ further.
  [[nodiscard]] std::int64_t first(std::int64_t row) const {
    return row / stride_ * classes_ * stride_ + row % stride_;
  }
  /// log softmax(x)_k = (x_k - largest) - log_sum: never the difference of two large numbers.
  struct Normaliser {
    T largest, log_sum;
  };
  Normaliser normaliser(const T* x) const {
    T largest = x[0];
    for (std::int64_t k = 1; k < classes_; ++k) largest = std::max(largest, x[k * stride_]);
    T sum = 0;
    for (std::int64_t k = 0; k < classes_; ++k) sum += std::exp(x[k * stride_] - largest);
    return {largest, std::log(sum)};
  }
  [[nodiscard]] T wanted(std::int64_t k, std::int64_t target) const {
    const T smoothing = this->pass().mode == Mode::evaluate ? T{0} : smoothing_;
    return weight(k) * ((k == target ? 1 - smoothing : T{0}) + smoothing / static_cast<T>(classes_));
  }
  [[nodiscard]] T weight(std::int64_t k) const {
    return op_.class_weights.empty() ? T{1} : static_cast<T>(op_.class_weights[static_cast<std::size_t>(k)]);
  }
  [[nodiscard]] T row_weight(std::int64_t row) const override { return weight(this->ids(1)[row]); }
  /// The sum of wanted() over all classes.
  [[nodiscard]] T all_wanted(std::int64_t target) const {
    if (op_.class_weights.empty()) return 1;
    T sum = 0;
    for (std::int64_t k = 0; k < classes_; ++k) sum += wanted(k, target);
    return sum;
  }

  T row_loss(std::int64_t row) override {
    const std::int64_t target = this->ids(1)[row];
    if (target == op_.ignore_index) return static_cast<T>(kIgnoredRow);
    if (target < 0 || target >= classes_) {
      throw Error(
          Fault::data, fmt::format("row {} has label {}, but there are {} classes", row, target, classes_),
          "match the model's number of classes to the dataset, or set ignore_index to the label to skip");
    }
    const T* x = this->x() + first(row);
    const auto [largest, log_sum] = normaliser(x);
    T loss = 0;
    for (std::int64_t k = 0; k < classes_; ++k) {
      loss += wanted(k, target) * (log_sum - (x[k * stride_] - largest));
    }
    return std::max(loss, T{0});
  }
  void row_gradient(std::int64_t row, T share) override {
    const T* x = this->x() + first(row);
    T* dx = this->dx() + first(row);
    const auto [largest, log_sum] = normaliser(x);
    const T all = all_wanted(this->ids(1)[row]);
    for (std::int64_t k = 0; k < classes_; ++k) {
      const T probability = std::exp(x[k * stride_] - largest - log_sum);
      dx[k * stride_] += share * (all * probability - wanted(k, this->ids(1)[row]));
    }
  }

  SoftmaxCrossEntropy op_;
  T smoothing_;
  std::int64_t classes_ = 0, stride_ = 1;
};

template <class T>
Tangent<T> element_loss(const MeanSquaredError&, T x, T target) {
  return {(x - target) * (x - target), 2 * (x - target)};
}

/// d^2 / (2 beta) near zero, |d| - beta / 2 outside (Girshick 2015).
template <class T>
Tangent<T> element_loss(const SmoothL1& op, T x, T target) {
  const T beta = static_cast<T>(op.beta), size = std::abs(x - target);
  return {size < beta ? size * size / (2 * beta) : size - beta / 2,
          std::clamp((x - target) / beta, T{-1}, T{1})};
}

/// -t log sigmoid(x) - (1 - t) log sigmoid(-x), in a form that cannot overflow.
template <class T>
Tangent<T> element_loss(const BinaryCrossEntropy&, T x, T target) {
  return {std::max(x, T{0}) - x * target + std::log1p(std::exp(-std::abs(x))),
          1 / (1 + std::exp(-x)) - target};
}

/// The mean of element_loss() over a sample's elements with a target; NaN marks those without.
template <class T>
class FieldLossKernel final : public LossKernel<T> {
 public:
  template <class Op>
  FieldLossKernel(const Op& op, const KernelRequest& request)
      : LossKernel<T>(request),
        at_([op](T x, T target) { return element_loss(op, x, target); }),
        elements_(this->shape().count() / this->shape()[0]) {}

 private:
  [[nodiscard]] bool has_target(std::int64_t i) const { return !std::isnan(this->x(1)[i]); }
  [[nodiscard]] std::int64_t targets(std::int64_t row) const {
    std::int64_t count = 0;
    for (std::int64_t i = row * elements_; i < (row + 1) * elements_; ++i) count += has_target(i) ? 1 : 0;
    return count;
  }

  T row_loss(std::int64_t row) final {
    const std::int64_t count = targets(row);
    if (count == 0) return static_cast<T>(kIgnoredRow);
    T sum = 0;
    for (std::int64_t i = row * elements_; i < (row + 1) * elements_; ++i)
      if (has_target(i)) sum += at_(this->x(0)[i], this->x(1)[i]).value;
    return sum / static_cast<T>(count);
  }
  void row_gradient(std::int64_t row, T share) final {
    const std::int64_t count = targets(row);
    for (std::int64_t i = row * elements_; i < (row + 1) * elements_; ++i) {
      if (has_target(i))
        this->dx()[i] += share * at_(this->x(0)[i], this->x(1)[i]).slope / static_cast<T>(count);
    }
  }

  std::function<Tangent<T>(T, T)> at_;
  std::int64_t elements_;  ///< of one sample
};

}  // namespace

LOCKSTEP_REFERENCE_KERNEL(SoftmaxCrossEntropy, CrossEntropyKernel);
LOCKSTEP_REFERENCE_KERNEL(MeanSquaredError, FieldLossKernel);
LOCKSTEP_REFERENCE_KERNEL(SmoothL1, FieldLossKernel);
LOCKSTEP_REFERENCE_KERNEL(BinaryCrossEntropy, FieldLossKernel);

}  // namespace lockstep::models::reference
