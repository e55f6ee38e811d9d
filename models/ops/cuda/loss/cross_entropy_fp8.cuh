// The gradient of softmax cross-entropy in E5M2, which may overwrite the logits in place. Used by
// loss_cross_entropy.cu.
#pragma once

#include "models/ops/cuda/fp8_word.cuh"
#include "models/ops/cuda/loss/cross_entropy_row.cuh"

namespace lockstep::models::cuda {

/// The stored value for 1, the largest gradient of a row with weight 1. E5M2 ranges from 2^-16 to 57,344, so
/// probabilities down to 2^-31 do not underflow.
constexpr float kFp8One = 32768;

/// `factor` is 0 for an ignored row, NaN to propagate NaN, and any other value for a normal row. The row's
/// thread block reads each chunk before overwriting it.
template <class T, int kCount>
__device__ __forceinline__ void store_fp8_gradient(const T* x, T* dx, std::int64_t target, float factor,
                                                   const Normaliser& normaliser, const Rowset& set) {
  static_assert(kCount == 8);
  const int classes = static_cast<int>(set.classes), end = static_cast<int>(set.step);
  const float one = factor == 0 || isnan(factor) ? factor : kFp8One;
  const auto row = row_gradient<T, kCount>(target, one, false, normaliser, set);
  for (int first = 0; first < end; first += static_cast<int>(blockDim.x) * kCount) {
    const int at = first + static_cast<int>(threadIdx.x) * kCount;
    float g[kCount] = {};
    if (at + kCount <= classes && factor != 0) {
      row.make(x, at, kCount, g);
    } else if (at < classes && factor != 0) {
      row.make(x, at, classes - at, g);
    }
    __syncthreads();
    if (at < end)
      *reinterpret_cast<uint2*>(reinterpret_cast<std::byte*>(dx) + at) =
          make_uint2(fp8_word<__NV_E5M2>(g), fp8_word<__NV_E5M2>(g + 4));
  }
}

}  // namespace lockstep::models::cuda
