// RMSNorm over the last axis, with a weight or without: a warp each row, read again from the cache. The
// weight's gradient is summed by blocks over their rows, then over blocks, in an order that the shape alone
// fixes.
#include <variant>

#include "models/ops/cuda/aligned_vector.cuh"
#include "models/ops/cuda/kernels.h"
#include "models/ops/cuda/rowwise.h"

namespace lockstep::models::cuda {
namespace {

using namespace lockstep::cuda;

/// Calls each(row, first column of the lane) for the rows of this warp; a grid strides over them.
template <class Each>
__device__ __forceinline__ void for_rows(std::int64_t rows, Each&& each) {
  for (std::int64_t row = first_item() / 32; row < rows; row += stride() / 32) each(row, threadIdx.x % 32);
}

/// The weight of column `at`, or 1.
__device__ __forceinline__ float weight_at(const float* weight, std::int64_t at) {
  return weight == nullptr ? 1.0F : weight[at];
}

template <class T, int kCount>
__global__ void rms_forward(const T* x, const float* weight, T* y, float* inverses, Rows rows,
                            float epsilon) {
  for_rows(rows.count, [&](std::int64_t row, int lane) {
    const T* from = x + row * rows.width;
    float squares = 0;
    for (std::int64_t at = std::int64_t{lane} * kCount; at < rows.width; at += std::int64_t{32} * kCount) {
      const auto v = AlignedVector<T, kCount>::load(from + at);
#pragma unroll
      for (int i = 0; i < kCount; ++i) squares += to_float(v.values[i]) * to_float(v.values[i]);
    }
    const float inverse = 1.0F / sqrtf(warp_sum(squares) / static_cast<float>(rows.width) + epsilon);
    if (lane == 0) inverses[row] = inverse;
    for (std::int64_t at = std::int64_t{lane} * kCount; at < rows.width; at += std::int64_t{32} * kCount) {
      auto v = AlignedVector<T, kCount>::load(from + at);
#pragma unroll
      for (int i = 0; i < kCount; ++i)
        v.values[i] = from_float<T>(to_float(v.values[i]) * inverse * weight_at(weight, at + i));
      v.store(y + row * rows.width + at);
    }
  });
}

/// dx (+)= inverse (g - xhat mean(g xhat)) with g = dy weight.
template <class T, int kCount>
__global__ void rms_backward(const T* x, const T* dy, const float* weight, const float* inverses, T* dx,
                             bool add, Rows rows) {
  for_rows(rows.count, [&](std::int64_t row, int lane) {
    const std::int64_t first = row * rows.width;
    const float inverse = inverses[row];
    float product = 0;
    for (std::int64_t at = std::int64_t{lane} * kCount; at < rows.width; at += std::int64_t{32} * kCount) {
      const auto v = AlignedVector<T, kCount>::load(x + first + at);
      const auto g = AlignedVector<T, kCount>::load(dy + first + at);
#pragma unroll
      for (int i = 0; i < kCount; ++i)
        product += to_float(g.values[i]) * weight_at(weight, at + i) * to_float(v.values[i]);
    }
    const float mean = warp_sum(product) * inverse / static_cast<float>(rows.width);
    for (std::int64_t at = std::int64_t{lane} * kCount; at < rows.width; at += std::int64_t{32} * kCount) {
      const auto v = AlignedVector<T, kCount>::load(x + first + at);
      const auto g = AlignedVector<T, kCount>::load(dy + first + at);
      AlignedVector<T, kCount> to{};
      if (add) to = AlignedVector<T, kCount>::load(dx + first + at);
#pragma unroll
      for (int i = 0; i < kCount; ++i) {
        const float wide = to_float(g.values[i]) * weight_at(weight, at + i);
        const float d = inverse * (wide - to_float(v.values[i]) * inverse * mean);
        to.values[i] = from_float<T>(add ? to_float(to.values[i]) + d : d);
      }
      to.store(dx + first + at);
    }
  });
}

/// Row b of `partial`: the sum of dy xhat over the rows b, b + gridDim.x, ...
template <class T>
__global__ void rms_weight(const T* x, const T* dy, const float* inverses, float* partial, Rows rows) {
  for (std::int64_t column = threadIdx.x; column < rows.width; column += blockDim.x) {
    float sum = 0;
    for (std::int64_t row = blockIdx.x; row < rows.count; row += gridDim.x) {
      const std::int64_t at = row * rows.width + column;
      sum += to_float(dy[at]) * to_float(x[at]) * inverses[row];
    }
    partial[blockIdx.x * rows.width + column] = sum;
  }
}

template <class T>
class RmsNormKernel final : public CudaKernel {
 public:
  explicit RmsNormKernel(const Site& site)
      : CudaKernel(site),
        op_(std::get<RmsNorm>(site.request.node->spec)),
        rows_(rows_of(site.input())),
        partial_{std::clamp<std::int64_t>((rows_.count + 7) / 8, 1, 264), rows_.width} {}

  [[nodiscard]] std::vector<StorageOrderPtr> parameter_storage() const override {
    return std::vector<StorageOrderPtr>(op_.weight ? 1 : 0);
  }
  [[nodiscard]] bool backward_needs_output() const override { return false; }
  [[nodiscard]] std::size_t saved_bytes() const override {
    return static_cast<std::size_t>(rows_.count) * sizeof(float);
  }
  [[nodiscard]] std::size_t workspace_bytes() const override {
    return op_.weight ? partial_bytes() + column_sums_bytes(partial_) : 0;
  }

  void forward(const Pass& pass, Stream& stream) override {
    if (rows_.count == 0) return;
    with_vectors<T>(rows_.width, aligned(in<T>()) && aligned(out<T>()), [&](auto vector) {
      rms_forward<T, decltype(vector)::value><<<grid(), kBlockThreads, 0, native(stream)>>>(
          in<T>(), weight(pass), out<T>(), saved<float>(), rows_, op_.epsilon);
    });
    check_launch("rms_norm");
  }

  void backward(const Pass& pass, Stream& stream) override {
    if (op_.weight) weight_gradient(pass, stream);
    if (in_gradient<T>() == nullptr || rows_.count == 0) return;
    const bool packs = aligned(in<T>()) && aligned(out_gradient<T>()) && aligned(in_gradient<T>());
    with_vectors<T>(rows_.width, packs, [&](auto vector) {
      rms_backward<T, decltype(vector)::value><<<grid(), kBlockThreads, 0, native(stream)>>>(
          in<T>(), out_gradient<T>(), weight(pass), saved<float>(), in_gradient<T>(), adds(), rows_);
    });
    check_launch("rms_norm backward");
  }

 private:
  void weight_gradient(const Pass& pass, Stream& stream) {
    rms_weight<T><<<static_cast<unsigned>(partial_.count), kBlockThreads, 0, native(stream)>>>(
        in<T>(), out_gradient<T>(), saved<float>(), workspace<float>(), rows_);
    check_launch("rms_norm weight");
    column_sums(workspace<float>(), partial_, Dtype::f32, gradient_slot(pass, 0),
                workspace<float>(partial_bytes()), {device(), native(stream)});
  }
  [[nodiscard]] const float* weight(const Pass& pass) const { return op_.weight ? master(pass, 0) : nullptr; }
  [[nodiscard]] int grid() const { return blocks_for(rows_.count * 32, device()); }
  [[nodiscard]] std::size_t partial_bytes() const {
    return padded(static_cast<std::size_t>(partial_.count * partial_.width) * sizeof(float));
  }

  RmsNorm op_;
  Rows rows_;
  Rows partial_;  ///< sums of the weight's gradient: a row each block
};

}  // namespace

std::unique_ptr<Kernel> make_rms_norm(const Site& site) { return make_typed<RmsNormKernel>(site); }

}  // namespace lockstep::models::cuda
