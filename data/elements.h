// Elements of arrays whose type is known only at run time. A missing element, such as sea temperature on
// land, is NaN in floats and the minimum in signed integers; other types have none.
#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <type_traits>

#include "core/inline.h"
#include "data/dataset.h"

namespace lockstep::data {

/// Element `i` of an array of numbers, as T.
template <class T>
[[nodiscard]] LOCKSTEP_INLINE T element_as(const std::byte* data, Dtype dtype, std::size_t i) {
  switch (dtype) {
    case Dtype::f64:
      return static_cast<T>(reinterpret_cast<const double*>(data)[i]);
    case Dtype::f32:
      return static_cast<T>(reinterpret_cast<const float*>(data)[i]);
    case Dtype::bf16:
      return static_cast<T>(static_cast<float>(reinterpret_cast<const Bf16*>(data)[i]));
    case Dtype::f16:
      return static_cast<T>(static_cast<float>(reinterpret_cast<const F16*>(data)[i]));
    case Dtype::i64:
      return static_cast<T>(reinterpret_cast<const std::int64_t*>(data)[i]);
    case Dtype::i32:
      return static_cast<T>(reinterpret_cast<const std::int32_t*>(data)[i]);
    case Dtype::u16:
      return static_cast<T>(reinterpret_cast<const std::uint16_t*>(data)[i]);
    case Dtype::u8:
      return static_cast<T>(reinterpret_cast<const std::uint8_t*>(data)[i]);
  }
  return T{};
}

/// `count` numbers converted to f32.
void to_floats(const std::byte* from, Dtype dtype, std::size_t count, float* into);
/// The same to f64. A missing integer keeps its value.
void to_doubles(const std::byte* from, Dtype dtype, std::size_t count, double* into);

/// The sentinel for a missing element.
template <class T>
inline constexpr T kMissing = std::is_integral_v<T> ? std::numeric_limits<T>::min()
                                                    : std::numeric_limits<T>::quiet_NaN();

/// Whether element `i` of a numeric array is missing.
[[nodiscard]] inline bool is_missing(const std::byte* data, Dtype dtype, std::size_t i) {
  if (dtype == Dtype::i32) return reinterpret_cast<const std::int32_t*>(data)[i] == kMissing<std::int32_t>;
  if (dtype == Dtype::i64) return reinterpret_cast<const std::int64_t*>(data)[i] == kMissing<std::int64_t>;
  if (dtype == Dtype::u8 || dtype == Dtype::u16) return false;
  const auto value = element_as<double>(data, dtype, i);
  return value != value;
}

/// Whether the dtype can represent NaN.
[[nodiscard]] inline bool is_float(Dtype dtype) {
  return dtype == Dtype::f64 || dtype == Dtype::f32 || dtype == Dtype::f16 || dtype == Dtype::bf16;
}

/// How many elements of `count` samples are missing.
[[nodiscard]] std::int64_t count_missing(const TensorSpec& tensor, const std::byte* samples,
                                         std::int64_t count);

/// The dtype that holds every value of a stored type. `kind` is NumPy's: 'b', 'u', 'i' or 'f'.
[[nodiscard]] std::optional<Dtype> dtype_holding(char kind, std::size_t bytes);

}  // namespace lockstep::data
