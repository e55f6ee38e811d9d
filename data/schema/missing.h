// Elements without a value, such as sea temperature on land: NaN in floats, the least value in signed
// integers. Other integers have none. What becomes of them is `data.missing`.
#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <memory>
#include <type_traits>

#include "data/dataset.h"
#include "data/loader/assemble.h"

namespace lockstep::data {

/// What stands for a missing element.
template <class T>
inline constexpr T kMissing = std::is_integral_v<T> ? std::numeric_limits<T>::min()
                                                    : std::numeric_limits<T>::quiet_NaN();

/// Element `i` of an array of numbers is missing.
[[nodiscard]] inline bool is_missing(const std::byte* data, Dtype dtype, std::size_t i) {
  if (dtype == Dtype::i32) return reinterpret_cast<const std::int32_t*>(data)[i] == kMissing<std::int32_t>;
  if (dtype == Dtype::i64) return reinterpret_cast<const std::int64_t*>(data)[i] == kMissing<std::int64_t>;
  if (dtype == Dtype::u8 || dtype == Dtype::u16) return false;
  const auto value = element_as<double>(data, dtype, i);
  return value != value;
}

/// Such elements may be NaN.
[[nodiscard]] inline bool is_float(Dtype dtype) {
  return dtype == Dtype::f64 || dtype == Dtype::f32 || dtype == Dtype::f16 || dtype == Dtype::bf16;
}

/// What marks missing elements in an array of `dtype`, as its attribute _FillValue. Null: none does.
[[nodiscard]] const void* missing_mark(Dtype dtype);
/// How many elements of `count` samples are missing.
[[nodiscard]] std::int64_t count_missing(const TensorSpec& tensor, const std::byte* samples,
                                         std::int64_t count);

/// The assembler with `data.missing` applied to what it makes: missing elements are refused, naming file,
/// sample and number, or fed as the mean; a missing target stays NaN, which no loss counts, or becomes the
/// mean. `refuse_nan`: as AssemblerOptions say; else NaN that no attribute declares is fed.
[[nodiscard]] std::unique_ptr<Assembler> treat_missing(std::unique_ptr<Assembler> assembler,
                                                       const Dataset& dataset, const Options& settings,
                                                       bool refuse_nan);

}  // namespace lockstep::data
