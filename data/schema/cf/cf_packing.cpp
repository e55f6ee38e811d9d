#include "data/schema/cf/cf_packing.h"

#include <algorithm>
#include <cmath>
#include <cstdint>

#include "data/elements.h"
#include "data/schema/converted_rows.h"

namespace lockstep::data {
namespace {

/// Numbers pass through f64 in blocks that stay in the first-level cache.
constexpr std::size_t kUnpacked = 1024;

/// NaN marks what is missing. Every loop is simple, so that it becomes vector code.
void unpack(const Packing& packing, double* values, std::size_t count) {
  const double none = kMissing<double>;
  const auto [least, most] = packing.signs;
  if (packing.turn != 0) {
    for (std::size_t i = 0; i < count; ++i) {
      const double value = values[i];
      values[i] = value + (value < least ? packing.turn : value > most ? -packing.turn : 0);
    }
  }
  for (const auto& [low, high] : packing.missing) {
    for (std::size_t i = 0; i < count; ++i)
      values[i] = values[i] >= low && values[i] <= high ? none : values[i];
  }
  const auto [low, high] = packing.valid;
  for (std::size_t i = 0; i < count; ++i)
    values[i] = values[i] >= low && values[i] <= high ? values[i] : none;
  if (!packing.scales()) return;
  for (std::size_t i = 0; i < count; ++i) values[i] = values[i] * packing.scale + packing.offset;
}

template <class T>
void store(const double* values, std::size_t count, std::byte* into, std::size_t first) {
  T* to = reinterpret_cast<T*>(into) + first;
  for (std::size_t i = 0; i < count; ++i)
    to[i] = std::is_integral_v<T> && std::isnan(values[i]) ? kMissing<T> : static_cast<T>(values[i]);
}

void store(const double* values, std::size_t count, Dtype dtype, std::byte* into, std::size_t first) {
  if (dtype == Dtype::f64) return store<double>(values, count, into, first);
  if (dtype == Dtype::i64) return store<std::int64_t>(values, count, into, first);
  if (dtype == Dtype::i32) return store<std::int32_t>(values, count, into, first);
  if (dtype == Dtype::u8) return store<std::uint8_t>(values, count, into, first);
  store<float>(values, count, into, first);
}

}  // namespace

void unpack_rows(StoredTensor& tensor, const Packing& packing, Dtype dtype) {
  const auto each = static_cast<std::size_t>(tensor.spec.shape.count());
  convert_samples(tensor, [packing, each, dtype, from = tensor.spec.dtype](
                              const std::byte* stored, std::int64_t, std::size_t samples, std::byte* into) {
    double values[kUnpacked];
    for (std::size_t at = 0; at < samples * each; at += kUnpacked) {
      const std::size_t block = std::min(kUnpacked, samples * each - at);
      to_doubles(stored + at * size_of(from), from, block, values);
      unpack(packing, values, block);
      store(values, block, dtype, into, at);
    }
  });
  tensor.spec.dtype = dtype;
}

}  // namespace lockstep::data
