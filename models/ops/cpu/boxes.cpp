// Box decoding and the detection loss on channels-last outputs. Targets and decoded boxes are f32 whatever
// the compute dtype.
#include <algorithm>
#include <vector>

#include "models/ops/box_cells.h"
#include "models/ops/cpu/element.h"
#include "models/ops/cpu/kernels.h"
#include "models/ops/cpu/parallel.h"

namespace lockstep::models::cpu {
namespace {

template <class T>
class BoxDecoder final : public CpuKernel {
 public:
  explicit BoxDecoder(const Site& site)
      : CpuKernel(site, Dtype::f32),
        grid_(std::get<BoxDecode>(site.request.node->spec).grid),
        extents_(boxes::extents_of(site.input())),
        frames_(site.input()[0]) {}

 private:
  void run_forward(const Pass& pass) override {
    if (pass.losses_only) return;
    const std::int64_t cells = extents_.cells();
    parallel_for(threads(), frames_, [&](std::int64_t n) {
      for (std::int64_t i = 0; i < cells; ++i) {
        const T* x = in<T>() + (n * cells + i) * extents_.channels();
        float* y = out<float>() + n * (boxes::kCorners + extents_.classes) * cells + i;
        boxes::decode_cell<float>(
            grid_, extents_.classes, boxes::cell_of(extents_, i), [&](int c) { return widen(x[c]); },
            [&](int c, float value) { y[c * cells] = value; });
      }
    });
  }
  void run_backward(const Pass&) override {}

  BoxGrid grid_;
  boxes::Extents extents_;
  std::int64_t frames_;
};

template <class T>
class DetectionLoss final : public CpuKernel {
 public:
  explicit DetectionLoss(const Site& site)
      : CpuKernel(site, Dtype::f32),
        op_(std::get<BoxLoss>(site.request.node->spec)),
        extents_(boxes::extents_of(site.input())),
        frames_(site.input()[0]) {}

 private:
  [[nodiscard]] const float* target(std::int64_t n) const {
    return in<float>(1) + n * op_.rows * boxes::kRowValues;
  }
  /// Keeps the boxes that reach row `y` of the grid, so that a cell need not search all boxes.
  void select_boxes(std::int64_t n, int y, std::vector<float>& near) const {
    near.clear();
    for (const float* box = target(n); box != target(n + 1); box += boxes::kRowValues)
      if (boxes::is_box(box, extents_.classes) && boxes::reaches(op_, extents_, box, 0, y))
        near.insert(near.end(), box, box + boxes::kRowValues);
  }
  /// Calls write(element of the input, gradient) for all elements of the frame.
  template <class Write>
  float frame_loss(std::int64_t n, const Write& write) const {
    std::vector<float> near;
    double sum = 0;
    std::int64_t first = n * extents_.cells() * extents_.channels();
    for (int y = 0; y < extents_.height; ++y) {
      select_boxes(n, y, near);
      const std::int64_t rows = std::ssize(near) / boxes::kRowValues;
      for (int x = 0; x < extents_.width; ++x, first += extents_.channels()) {
        const boxes::Cell cell{{y, x}};
        sum += static_cast<double>(boxes::cell_loss(
            op_, extents_.classes, cell, boxes::assigned_box(op_, extents_, cell, near.data(), rows),
            [&](int c) { return widen(in<T>()[first + c]); },
            [&](int c, float slope) { write(first + c, slope); }));
      }
    }
    return static_cast<float>(sum);
  }

  void run_forward(const Pass& pass) override {
    parallel_for(threads(), frames_, [&](std::int64_t n) {
      const bool counts =
          (pass.rows < 0 || n < pass.rows) && boxes::is_labelled(target(n), op_.rows * boxes::kRowValues);
      out<float>()[n] = counts ? frame_loss(n, [](std::int64_t, float) {}) : kIgnoredRow;
    });
  }
  void run_backward(const Pass& pass) override {
    T* dx = in_gradient<T>();
    if (dx == nullptr) return;
    const std::int64_t each = extents_.cells() * extents_.channels();
    const std::int64_t counted = frames_ - std::count(out<float>(), out<float>() + frames_, kIgnoredRow);
    const float share = pass.host_loss_scale() / static_cast<float>(std::max<std::int64_t>(counted, 1));
    const bool add = adds();
    parallel_for(threads(), frames_, [&](std::int64_t n) {
      if (out<float>()[n] != kIgnoredRow) {
        frame_loss(n, [&](std::int64_t i, float slope) {
          dx[i] = narrow<T>(add ? widen(dx[i]) + share * slope : share * slope);
        });
      } else if (!add) {
        std::fill_n(dx + n * each, each, T(0.0F));
      }
    });
  }

  BoxLoss op_;
  boxes::Extents extents_;
  std::int64_t frames_;
};

}  // namespace

std::unique_ptr<Kernel> make_box_decode(const Site& site) { return make_typed<BoxDecoder>(site); }
std::unique_ptr<Kernel> make_box_loss(const Site& site) { return make_typed<DetectionLoss>(site); }

}  // namespace lockstep::models::cpu
