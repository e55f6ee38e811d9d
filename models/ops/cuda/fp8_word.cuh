// Packs four floats as fp8 into a 32-bit word.
#pragma once

#include <cuda_fp8.h>

#include <cstdint>

namespace lockstep::models::cuda {

/// Out-of-range values saturate.
template <__nv_fp8_interpretation_t kFormat>
__device__ __forceinline__ std::uint32_t fp8_word(const float* x) {
  const std::uint32_t low = __nv_cvt_float2_to_fp8x2(make_float2(x[0], x[1]), __NV_SATFINITE, kFormat);
  const std::uint32_t high = __nv_cvt_float2_to_fp8x2(make_float2(x[2], x[3]), __NV_SATFINITE, kFormat);
  return low | high << 16;
}

}  // namespace lockstep::models::cuda
