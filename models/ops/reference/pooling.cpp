// Pooling over windows of a channel, and over whole channels.
#include <algorithm>
#include <array>
#include <vector>

#include "models/ops/reference/kernel_base.h"
#include "models/ops/reference/kernels.h"

namespace lockstep::models::reference {
namespace {

/// Calls each(output element, the input elements of its window in storage order), without the padding.
template <class Op, class Each>
void for_each_window(const Op& op, const Shape& in, const Shape& out, Each each) {
  const Sliding w = sliding_of(op);
  const PerAxis from = volume_extents(in), to = volume_extents(out);
  std::vector<std::int64_t> elements;
  for (std::int64_t i = 0; i < out.count(); ++i) {
    std::array<std::int64_t, kVolumeAxes> first{}, last{};
    std::int64_t channel = i;
    for (std::size_t axis = kVolumeAxes; axis-- > 0; channel /= to[axis]) {
      const std::int64_t start = channel % to[axis] * w.stride[axis] - w.padding[axis];
      first[axis] = std::max<std::int64_t>(start, 0);
      last[axis] = std::min(start + w.kernel[axis], from[axis]);
    }
    elements.clear();
    for (std::int64_t plane = first[0]; plane < last[0]; ++plane)
      for (std::int64_t row = first[1]; row < last[1]; ++row)
        for (std::int64_t col = first[2]; col < last[2]; ++col)
          elements.push_back(((channel * from[0] + plane) * from[1] + row) * from[2] + col);
    each(i, elements);
  }
}

/// Ties go to the first element; its place is saved for backward.
template <class T>
class MaxPoolKernel final : public ReferenceKernel<T> {
 public:
  MaxPoolKernel(const MaxPool& op, const KernelRequest& request) : ReferenceKernel<T>(request), op_(op) {}
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool backward_needs_output() const override { return false; }
  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(this->output_shape().count()) * sizeof(std::int64_t);
  }

 private:
  void compute() override {
    const T* x = this->x();
    for_each_window(op_, this->shape(), this->output_shape(), [&](auto out, const auto& window) {
      std::int64_t best = window.front();
      for (const std::int64_t in : window)
        if (x[in] > x[best]) best = in;
      this->y()[out] = x[best];
      this->template saved<std::int64_t>()[out] = best;
    });
  }
  void differentiate() override {
    const std::int64_t* places = this->template saved<std::int64_t>();
    for (std::int64_t i = 0; i < this->output_shape().count(); ++i) this->dx()[places[i]] += this->dy()[i];
  }

  MaxPool op_;
};

template <class T>
class AveragePoolKernel final : public ReferenceKernel<T> {
 public:
  AveragePoolKernel(const AveragePool& op, const KernelRequest& request)
      : ReferenceKernel<T>(request), op_(op) {}
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool backward_needs_output() const override { return false; }

 private:
  [[nodiscard]] T divisor(const std::vector<std::int64_t>& window) const {
    return static_cast<T>(op_.count_padding ? product_of(op_.kernel) : std::ssize(window));
  }
  void compute() override {
    for_each_window(op_, this->shape(), this->output_shape(), [&](auto out, const auto& window) {
      T sum = 0;
      for (const std::int64_t in : window) sum += this->x()[in];
      this->y()[out] = sum / divisor(window);
    });
  }
  void differentiate() override {
    for_each_window(op_, this->shape(), this->output_shape(), [&](auto out, const auto& window) {
      const T part = this->dy()[out] / divisor(window);
      for (const std::int64_t in : window) this->dx()[in] += part;
    });
  }

  AveragePool op_;
};

template <class T>
class GlobalAveragePoolKernel final : public ReferenceKernel<T> {
 public:
  GlobalAveragePoolKernel(const GlobalAveragePool&, const KernelRequest& request)
      : ReferenceKernel<T>(request), plane_(pixels_of(this->shape())) {}
  [[nodiscard]] bool backward_needs_input(int) const override { return false; }
  [[nodiscard]] bool backward_needs_output() const override { return false; }

 private:
  void compute() override {
    for (std::int64_t out = 0; out < this->output_shape().count(); ++out) {
      T sum = 0;
      for (std::int64_t i = 0; i < plane_; ++i) sum += this->x()[out * plane_ + i];
      this->y()[out] = sum / static_cast<T>(plane_);
    }
  }
  void differentiate() override {
    for (std::int64_t i = 0; i < this->shape().count(); ++i) {
      this->dx()[i] += this->dy()[i / plane_] / static_cast<T>(plane_);
    }
  }

  std::int64_t plane_;
};

}  // namespace

LOCKSTEP_REFERENCE_KERNEL(MaxPool, MaxPoolKernel);
LOCKSTEP_REFERENCE_KERNEL(AveragePool, AveragePoolKernel);
LOCKSTEP_REFERENCE_KERNEL(GlobalAveragePool, GlobalAveragePoolKernel);

}  // namespace lockstep::models::reference
