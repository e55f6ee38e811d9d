#include "data/elements.h"

#include "core/vector/cpu/dtypes.h"

namespace lockstep::data {

void to_floats(const std::byte* from, Dtype dtype, std::size_t count, float* into) {
  vector::with_dtype(dtype, [=]<class T>(T*) {
    const T* values = reinterpret_cast<const T*>(from);
    for (std::size_t i = 0; i < count; ++i) {
      into[i] = static_cast<float>(values[i]);
      if constexpr (std::is_integral_v<T> && std::is_signed_v<T>)
        into[i] = values[i] == kMissing<T> ? kMissing<float> : into[i];
    }
  });
}

void to_doubles(const std::byte* from, Dtype dtype, std::size_t count, double* into) {
  vector::with_dtype(dtype, [=]<class T>(T*) {
    for (std::size_t i = 0; i < count; ++i) into[i] = element_as<double>(from, dtype_of<T>, i);
  });
}

std::int64_t count_missing(const TensorSpec& tensor, const std::byte* samples, std::int64_t count) {
  std::int64_t gaps = 0;
  const auto elements = static_cast<std::size_t>(count * tensor.shape.count());
  for (std::size_t i = 0; i < elements; ++i) gaps += is_missing(samples, tensor.dtype, i) ? 1 : 0;
  return gaps;
}

}  // namespace lockstep::data
