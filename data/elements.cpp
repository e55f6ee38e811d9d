#include "data/elements.h"

#include <tuple>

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

std::optional<Dtype> dtype_holding(char kind, std::size_t bytes) {
  constexpr std::tuple<char, std::size_t, Dtype> kStoredTypes[] = {
      {'b', 1, Dtype::u8},  {'u', 1, Dtype::u8},  {'u', 2, Dtype::u16}, {'u', 4, Dtype::i64},
      {'u', 8, Dtype::i64}, {'i', 1, Dtype::i32}, {'i', 2, Dtype::i32}, {'i', 4, Dtype::i32},
      {'i', 8, Dtype::i64}, {'f', 2, Dtype::f16}, {'f', 4, Dtype::f32}, {'f', 8, Dtype::f64}};
  for (const auto& [own_kind, own_bytes, dtype] : kStoredTypes)
    if (own_kind == kind && own_bytes == bytes) return dtype;
  return {};
}

}  // namespace lockstep::data
