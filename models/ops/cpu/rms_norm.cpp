// RMSNorm over the last axis (Zhang & Sennrich 2019), with a weight or without: one pass per row with the row
// in cache. The weight's gradient is summed in fixed blocks of rows.
#include <algorithm>
#include <cmath>

#include "core/cpu_dispatch.h"
#include "models/ops/cpu/element.h"
#include "models/ops/cpu/kernels.h"
#include "models/ops/cpu/parallel.h"
#include "models/ops/cpu/rowwise.h"

namespace lockstep::models::cpu {
namespace {

constexpr std::int64_t kRmsBlockElements = 16384;

template <class T>
struct RmsForward {
  const T* x;
  T* y;
  float* inverses;  ///< 1 / root mean square of each row, for backward
  const float* weight;
};

template <class T>
LOCKSTEP_HOT_LOOP void divide_rows(const RmsForward<T>& f, std::int64_t rows, std::int64_t width,
                                   float epsilon) {
  const T* x = f.x;
  T* y = f.y;
  for (std::int64_t row = 0; row < rows; ++row, x += width, y += width) {
    const float squares = sum_of(
        width, [&](std::int64_t c) __attribute__((always_inline)) { return widen(x[c]) * widen(x[c]); });
    const float inverse = 1.0F / std::sqrt(squares / static_cast<float>(width) + epsilon);
    f.inverses[row] = inverse;
    LOCKSTEP_IVDEP
    for (std::int64_t c = 0; c < width; ++c) y[c] = narrow<T>(widen(x[c]) * inverse * f.weight[c]);
  }
}

template <class T>
struct RmsBackward {
  const T *x, *dy;
  T* dx;  ///< null: not wanted
  const float *inverses, *weight;
  float* sums;  ///< of the block, for the weight's gradient; null: there is no weight
};

/// dx (+)= inverse (g - xhat mean(g xhat)) with g = dy weight.
template <class T, bool kAdd>
LOCKSTEP_INLINE void rms_input_row(const RmsBackward<T>& b, std::int64_t at, std::int64_t width,
                                   float inverse) {
  const T* x = b.x + at;
  const T* dy = b.dy + at;
  T* dx = b.dx + at;
  const float* weight = b.weight;
  const float mean =
      sum_of(
          width, [&](std::int64_t c) __attribute__((
                     always_inline)) { return widen(dy[c]) * weight[c] * (widen(x[c]) * inverse); }) /
      static_cast<float>(width);
  LOCKSTEP_IVDEP
  for (std::int64_t c = 0; c < width; ++c) {
    const float d = inverse * (widen(dy[c]) * weight[c] - widen(x[c]) * inverse * mean);
    dx[c] = narrow<T>(kAdd ? widen(dx[c]) + d : d);
  }
}

template <class T, bool kAdd>
LOCKSTEP_HOT_LOOP void rms_backward_rows(const RmsBackward<T>& b, std::int64_t rows, std::int64_t width) {
  float* __restrict sums = b.sums;
  if (sums != nullptr) std::fill(sums, sums + width, 0.0F);
  for (std::int64_t row = 0; row < rows; ++row) {
    const float inverse = b.inverses[row];
    const T* x = b.x + row * width;
    const T* dy = b.dy + row * width;
    if (sums != nullptr)
      for (std::int64_t c = 0; c < width; ++c) sums[c] += widen(dy[c]) * (widen(x[c]) * inverse);
    if (b.dx != nullptr) rms_input_row<T, kAdd>(b, row * width, width, inverse);
  }
}

template <class T>
class RmsNormKernel final : public CpuKernel {
 public:
  explicit RmsNormKernel(const Site& site)
      : CpuKernel(site),
        op_(std::get<RmsNorm>(site.request.node->spec)),
        rows_(rows_of(site.input())),
        blocks_(cut(rows_.count, kRmsBlockElements / rows_.width + 1)),
        ones_(op_.weight ? 0 : static_cast<std::size_t>(rows_.width), 1.0F) {}

  [[nodiscard]] std::vector<StorageOrderPtr> parameter_storage() const override {
    return std::vector<StorageOrderPtr>(op_.weight ? 1 : 0);
  }
  [[nodiscard]] std::size_t saved_bytes() const override { return float_bytes(rows_.count); }
  [[nodiscard]] std::size_t workspace_bytes() const override {
    return op_.weight ? float_bytes(blocks_.pieces * rows_.width) : 0;
  }
  [[nodiscard]] bool backward_needs_output() const override { return false; }
  [[nodiscard]] bool gradient_in_place(int) const override { return true; }

 private:
  [[nodiscard]] const float* weight_of(const Pass& pass) const {
    return op_.weight ? master(pass, 0) : ones_.data();
  }
  void run_forward(const Pass& pass) override {
    parallel_for(threads(), blocks_.pieces, [&](std::int64_t block) {
      const std::int64_t first = blocks_.first(block), at = first * rows_.width;
      vectorised<divide_rows<T>>({in<T>() + at, out<T>() + at, saved<float>() + first, weight_of(pass)},
                                 blocks_.size(block), rows_.width, op_.epsilon);
    });
  }
  void run_backward(const Pass& pass) override {
    parallel_for(threads(), blocks_.pieces, [&](std::int64_t block) {
      const std::int64_t first = blocks_.first(block), at = first * rows_.width;
      T* dx = in_gradient<T>();
      const RmsBackward<T> rows{
          in<T>() + at,           out_gradient<T>() + at, dx == nullptr ? nullptr : dx + at,
          saved<float>() + first, weight_of(pass),        sums(block)};
      adds() ? vectorised<rms_backward_rows<T, true>>(rows, blocks_.size(block), rows_.width)
             : vectorised<rms_backward_rows<T, false>>(rows, blocks_.size(block), rows_.width);
    });
    if (!op_.weight) return;
    for (std::int64_t block = 0; block < blocks_.pieces; ++block)
      store(sums(block), gradient_slot(pass, 0), rows_.width, pass.accumulate || block > 0, 1);
  }
  [[nodiscard]] float* sums(std::int64_t block) const {
    return op_.weight ? workspace<float>() + block * rows_.width : nullptr;
  }

  RmsNorm op_;
  Rows rows_;
  Cut blocks_;
  std::vector<float> ones_;  ///< in the place of a weight
};

}  // namespace

std::unique_ptr<Kernel> make_rms_norm(const Site& site) { return make_typed<RmsNormKernel>(site); }

}  // namespace lockstep::models::cpu
