// Box decoding and the detection loss on dense tensors.
#include <algorithm>

#include "models/ops/box_cells.h"
#include "models/ops/reference/kernel_base.h"
#include "models/ops/reference/kernels.h"

namespace lockstep::models::reference {
namespace {

template <class T>
class BoxDecodeKernel final : public ReferenceKernel<T> {
 public:
  BoxDecodeKernel(const BoxDecode& op, const KernelRequest& request)
      : ReferenceKernel<T>(request), grid_(op.grid), extents_(boxes::extents_of(this->shape())) {}

 private:
  void compute() override {
    const std::int64_t cells = extents_.cells();
    for (std::int64_t n = 0; n < this->shape()[0]; ++n) {
      for (std::int64_t i = 0; i < cells; ++i) {
        const T* x = this->x() + n * extents_.channels() * cells + i;
        T* y = this->y() + n * this->output_shape()[1] * cells + i;
        boxes::decode_cell<T>(
            grid_, extents_.classes, boxes::cell_of(extents_, i), [&](int c) { return x[c * cells]; },
            [&](int c, T value) { y[c * cells] = value; });
      }
    }
  }

  BoxGrid grid_;
  boxes::Extents extents_;
};

template <class T>
class BoxLossKernel final : public ReferenceKernel<T> {
 public:
  BoxLossKernel(const BoxLoss& op, const KernelRequest& request)
      : ReferenceKernel<T>(request), op_(op), extents_(boxes::extents_of(this->shape())) {}

 private:
  [[nodiscard]] const T* target(std::int64_t n) const {
    return this->x(1) + n * op_.rows * boxes::kRowValues;
  }
  /// Calls write(element of the input, gradient) for all elements of the frame.
  template <class Write>
  T frame_loss(std::int64_t n, const Write& write) const {
    const std::int64_t cells = extents_.cells();
    double sum = 0;
    for (std::int64_t i = 0; i < cells; ++i) {
      const std::int64_t first = n * extents_.channels() * cells + i;
      const boxes::Cell cell = boxes::cell_of(extents_, i);
      sum += static_cast<double>(boxes::cell_loss(
          op_, extents_.classes, cell, boxes::assigned_box(op_, extents_, cell, target(n), op_.rows),
          [&](int c) { return this->x()[first + c * cells]; },
          [&](int c, T slope) { write(first + c * cells, slope); }));
    }
    return static_cast<T>(sum);
  }

  void compute() override {
    for (std::int64_t n = 0; n < this->shape()[0]; ++n) {
      const bool counts = (this->pass().rows < 0 || n < this->pass().rows) &&
                          boxes::is_labelled(target(n), op_.rows * boxes::kRowValues);
      this->y()[n] = counts ? frame_loss(n, [](std::int64_t, T) {}) : static_cast<T>(kIgnoredRow);
    }
  }
  void differentiate() override {
    const std::int64_t frames = this->shape()[0];
    const auto ignored = static_cast<T>(kIgnoredRow);
    const auto counted = static_cast<T>(frames - std::count(this->y(), this->y() + frames, ignored));
    const auto scale = static_cast<T>(this->pass().host_loss_scale());
    for (std::int64_t n = 0; n < frames; ++n) {
      if (this->y()[n] == ignored) continue;
      frame_loss(n, [&](std::int64_t i, T slope) { this->dx()[i] += scale / counted * slope; });
    }
  }

  BoxLoss op_;
  boxes::Extents extents_;
};

}  // namespace

LOCKSTEP_REFERENCE_KERNEL(BoxDecode, BoxDecodeKernel);
LOCKSTEP_REFERENCE_KERNEL(BoxLoss, BoxLossKernel);

}  // namespace lockstep::models::reference
