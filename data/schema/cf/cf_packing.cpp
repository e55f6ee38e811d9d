#include "data/schema/cf/cf_packing.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <utility>

#include "data/elements.h"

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

class UnpackingReader final : public RowReader {
 public:
  UnpackingReader(std::unique_ptr<RowReader> stored, Packing packing, std::size_t elements, Dtype from,
                  Dtype into)
      : stored_(std::move(stored)),
        packing_(std::move(packing)),
        elements_(elements),
        from_(from),
        into_(into) {}

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    thread_local std::vector<std::byte> rows;
    const std::size_t all = elements_ * static_cast<std::size_t>(count);
    rows.resize(std::max(rows.size(), all * size_of(from_)));
    stored_->read(first, count, rows.data());
    double values[kUnpacked];
    for (std::size_t at = 0; at < all; at += kUnpacked) {
      const std::size_t block = std::min(kUnpacked, all - at);
      to_doubles(rows.data() + at * size_of(from_), from_, block, values);
      unpack(packing_, values, block);
      store(values, block, into_, into, at);
    }
  }

 private:
  std::unique_ptr<RowReader> stored_;
  Packing packing_;
  std::size_t elements_;
  Dtype from_, into_;
};

}  // namespace

std::unique_ptr<RowReader> unpack_rows(std::unique_ptr<RowReader> stored, const Packing& packing,
                                       std::size_t elements, Dtype from, Dtype into) {
  return std::make_unique<UnpackingReader>(std::move(stored), packing, elements, from, into);
}

}  // namespace lockstep::data
