// NVRTC has neither the standard library nor the headers of the CUDA Toolkit. This file replaces them, as far
// as the kernels of scripts use them.
#pragma once

namespace std {

using int8_t = signed char;
using uint8_t = unsigned char;
using uint16_t = unsigned short;
using int32_t = int;
using uint32_t = unsigned;
using int64_t = long long;
using uint64_t = unsigned long long;

template <class To, class From>
constexpr To bit_cast(From from) {
  To to{};
  memcpy(&to, &from, sizeof to);
  return to;
}
// Only formulas that the kernels do not call need these.
constexpr int min(int a, int b) { return b < a ? b : a; }
constexpr int max(int a, int b) { return a < b ? b : a; }
constexpr int clamp(int x, int least, int most) { return min(max(x, least), most); }

}  // namespace std

enum class __half : unsigned short {};

inline float __half2float(__half x) {
  float result;
  asm("cvt.f32.f16 %0, %1;" : "=f"(result) : "h"(static_cast<unsigned short>(x)));
  return result;
}
inline __half __float2half_rn(float x) {
  unsigned short bits;
  asm("cvt.rn.f16.f32 %0, %1;" : "=h"(bits) : "f"(x));
  return __half{bits};
}
