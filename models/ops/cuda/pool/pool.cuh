// What the pools share.
#pragma once

#include <variant>

#include "core/error.h"
#include "models/ops/cuda/image_walk.cuh"
#include "models/ops/cuda/kernel_base.h"

namespace lockstep::models::cuda {

struct Window {
  int kernel_d, kernel_h, kernel_w, stride_d, stride_h, stride_w, pad_d, pad_h, pad_w;
  int in_depth, out_depth;  ///< planes per sample
};
template <class Pool>
[[nodiscard]] Window window_of(const Site& site) {
  const Sliding s = sliding_of(std::get<Pool>(site.request.node->spec));
  const auto at = [](const PerAxis& values, std::size_t i) { return static_cast<int>(values[i]); };
  return {at(s.kernel, 0),
          at(s.kernel, 1),
          at(s.kernel, 2),
          at(s.stride, 0),
          at(s.stride, 1),
          at(s.stride, 2),
          at(s.padding, 0),
          at(s.padding, 1),
          at(s.padding, 2),
          at(volume_extents(site.input()), 0),
          at(volume_extents(site.output()), 0)};
}

/// Indices [first, last) of a line.
struct Range {
  int first, last;
};
/// What output `i` covers of a line of `extent`.
__device__ __forceinline__ Range covered(int i, int kernel, int stride, int pad, int extent) {
  const int from = i * stride - pad;
  return {max(from, 0), min(from + kernel, extent)};
}
/// Which of `outputs` outputs cover input `i`.
__device__ __forceinline__ Range covering(int i, int kernel, int stride, int pad, int outputs) {
  const int before = i + pad - kernel;  // outputs up to before / stride end ahead of i
  return {before < 0 ? 0 : before / stride + 1, min((i + pad) / stride + 1, outputs)};
}

/// Puts a vector of gradients to where input place i lies.
template <class T, int kWidth>
__device__ __forceinline__ void put(T* dx, std::int64_t i, const float (&sum)[kWidth], bool add) {
  T* to = dx + i * kWidth;
  AlignedVector<T, kWidth> result;
  if (add) result = AlignedVector<T, kWidth>::load(to);
#pragma unroll
  for (int k = 0; k < kWidth; ++k)
    result.values[k] =
        lockstep::cuda::from_float<T>(add ? lockstep::cuda::to_float(result.values[k]) + sum[k] : sum[k]);
  result.store(to);
}

/// Backward needs neither input nor output.
template <class T>
class PoolKernel : public CudaKernel {
 public:
  explicit PoolKernel(const Site& site) : CudaKernel(site), in_(site.input()), out_(site.output()) {
    if (in_.count() > INT32_MAX)
      throw Error(Fault::config, "pooling does not support inputs of 2^31 or more elements",
                  "use a smaller batch.microbatch");
  }
  [[nodiscard]] bool backward_needs_input(int) const final { return false; }
  [[nodiscard]] bool backward_needs_output() const final { return false; }

 protected:
  /// Calls run<channels of a thread>().
  template <class Run>
  void with_channels(const Run& run) const {
    with_vectors<T>(in_[1], true, [&](auto vector) { run.template operator()<decltype(vector)::value>(); });
  }
  [[nodiscard]] int blocks(const ImageSize& size) const {
    return lockstep::cuda::blocks_for(static_cast<std::int64_t>(size.places()), device());
  }
  Shape in_, out_;
};

}  // namespace lockstep::models::cuda
