#include "data/elements.h"

namespace lockstep::data {

namespace {

template <class T>
void convert(const std::byte* from, std::size_t count, float* into) {
  const T* values = reinterpret_cast<const T*>(from);
  for (std::size_t i = 0; i < count; ++i) {
    into[i] = static_cast<float>(values[i]);
    if constexpr (std::is_integral_v<T> && std::is_signed_v<T>)
      into[i] = values[i] == kMissing<T> ? kMissing<float> : into[i];
  }
}

}  // namespace

void to_floats(const std::byte* from, Dtype dtype, std::size_t count, float* into) {
  switch (dtype) {
    case Dtype::f64:
      return convert<double>(from, count, into);
    case Dtype::f32:
      return convert<float>(from, count, into);
    case Dtype::bf16:
      return convert<Bf16>(from, count, into);
    case Dtype::f16:
      return convert<F16>(from, count, into);
    case Dtype::i64:
      return convert<std::int64_t>(from, count, into);
    case Dtype::i32:
      return convert<std::int32_t>(from, count, into);
    case Dtype::u16:
      return convert<std::uint16_t>(from, count, into);
    case Dtype::u8:
      return convert<std::uint8_t>(from, count, into);
  }
}

const void* missing_mark(Dtype dtype) {
  static const double f64 = kMissing<double>;
  static const float f32 = kMissing<float>;
  static const std::int64_t i64 = kMissing<std::int64_t>;
  static const std::int32_t i32 = kMissing<std::int32_t>;
  switch (dtype) {
    case Dtype::f64:
      return &f64;
    case Dtype::f32:
      return &f32;
    case Dtype::i64:
      return &i64;
    case Dtype::i32:
      return &i32;
    default:
      return nullptr;
  }
}

std::int64_t count_missing(const TensorSpec& tensor, const std::byte* samples, std::int64_t count) {
  std::int64_t gaps = 0;
  const auto elements = static_cast<std::size_t>(count * tensor.shape.count());
  for (std::size_t i = 0; i < elements; ++i) gaps += is_missing(samples, tensor.dtype, i) ? 1 : 0;
  return gaps;
}

}  // namespace lockstep::data
