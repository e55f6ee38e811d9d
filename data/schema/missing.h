// Missing values, such as sea temperature on land: NaN for floats, the minimum value for signed integers.
// Unsigned integers cannot be missing. `data.missing` selects how they are handled.
#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <memory>
#include <type_traits>

#include "data/dataset.h"
#include "data/loader/assemble.h"

namespace lockstep::data {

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

/// The missing-value sentinel of `dtype`, for the attribute _FillValue; null if it has none.
[[nodiscard]] const void* missing_mark(Dtype dtype);
/// How many elements of `count` samples are missing.
[[nodiscard]] std::int64_t count_missing(const TensorSpec& tensor, const std::byte* samples,
                                         std::int64_t count);

/// Wraps an assembler to apply `data.missing`. Missing elements are rejected, with file, sample and count, or
/// replaced by the mean; a missing target can also stay NaN, which losses ignore. Without `refuse_nan` (see
/// AssemblerOptions), NaN that no attribute declares as missing is passed to the model.
[[nodiscard]] std::unique_ptr<Assembler> treat_missing(std::unique_ptr<Assembler> assembler,
                                                       const Dataset& dataset, const Options& settings,
                                                       bool refuse_nan);

}  // namespace lockstep::data
