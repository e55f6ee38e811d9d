// NVRTC has neither the standard library nor the headers of the CUDA Toolkit. This file replaces them, as far
// as script_kernels.cuh and its includes use them.
#pragma once

namespace std {

using int8_t = signed char;
using uint16_t = unsigned short;
using int32_t = int;
using uint32_t = unsigned;
using int64_t = long long;

template <class To, class From>
constexpr To bit_cast(From from) {
  To to{};
  memcpy(&to, &from, sizeof to);
  return to;
}
template <class T>
constexpr T min(T a, T b) {
  return b < a ? b : a;
}
template <class T>
constexpr T max(T a, T b) {
  return a < b ? b : a;
}
template <class T>
constexpr T clamp(T x, T least, T most) {
  return std::min(std::max(x, least), most);
}

}  // namespace std

struct __half {
  unsigned short bits;
};

inline float __half2float(__half x) {
  float result;
  asm("cvt.f32.f16 %0, %1;" : "=f"(result) : "h"(x.bits));
  return result;
}
inline __half __float2half_rn(float x) {
  __half result;
  asm("cvt.rn.f16.f32 %0, %1;" : "=h"(result.bits) : "f"(x));
  return result;
}
