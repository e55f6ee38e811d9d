#include "data/schema/converted_rows.h"

#include <utility>

#include "data/elements.h"

namespace lockstep::data {
namespace {

template <class T>
class ConvertedRows final : public RowReader {
 public:
  explicit ConvertedRows(StoredTensor& tensor)
      : stored_(std::move(tensor.reader)),
        dtype_(tensor.spec.dtype),
        row_(tensor.spec.shape.count() * tensor.samples_per_row) {}

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    const auto elements = static_cast<std::size_t>(count * row_);
    std::vector<std::byte> rows(elements * size_of(dtype_));
    stored_->read(first, count, rows.data());
    for (std::size_t i = 0; i < elements; ++i)
      reinterpret_cast<T*>(into)[i] =
          is_missing(rows.data(), dtype_, i) ? kMissing<T> : element_as<T>(rows.data(), dtype_, i);
  }

 private:
  std::unique_ptr<RowReader> stored_;
  Dtype dtype_;
  std::int64_t row_;
};

}  // namespace

Dtype common_dtype(Dtype one, Dtype other) {
  if (one == other) return one;
  if (!is_float(one) && !is_float(other)) return Dtype::i64;
  const auto fits_f32 = [](Dtype each) { return each == Dtype::f32 || size_of(each) <= 2; };
  return fits_f32(one) && fits_f32(other) ? Dtype::f32 : Dtype::f64;
}

void convert_rows(StoredTensor& tensor, Dtype dtype) {
  if (tensor.spec.dtype == dtype) return;
  if (dtype == Dtype::f32) tensor.reader = std::make_unique<ConvertedRows<float>>(tensor);
  if (dtype == Dtype::f64) tensor.reader = std::make_unique<ConvertedRows<double>>(tensor);
  if (dtype == Dtype::i64) tensor.reader = std::make_unique<ConvertedRows<std::int64_t>>(tensor);
  tensor.spec.dtype = dtype;
}

}  // namespace lockstep::data
