#include "data/schema/converted_rows.h"

#include "data/elements.h"

namespace lockstep::data {
namespace {

template <class T>
void convert_rows_to(StoredTensor& tensor) {
  const auto each = static_cast<std::size_t>(tensor.spec.shape.count());
  convert_samples(tensor, [each, dtype = tensor.spec.dtype](const std::byte* stored, std::int64_t,
                                                            std::size_t samples, std::byte* into) {
    for (std::size_t i = 0; i < samples * each; ++i)
      reinterpret_cast<T*>(into)[i] =
          is_missing(stored, dtype, i) ? kMissing<T> : element_as<T>(stored, dtype, i);
  });
}

}  // namespace

Dtype common_dtype(Dtype one, Dtype other) {
  if (one == other) return one;
  if (!is_float(one) && !is_float(other)) return Dtype::i64;
  const auto fits_f32 = [](Dtype each) { return each == Dtype::f32 || size_of(each) <= 2; };
  return fits_f32(one) && fits_f32(other) ? Dtype::f32 : Dtype::f64;
}

void convert_rows(StoredTensor& tensor, Dtype dtype) {
  if (tensor.spec.dtype == dtype) return;
  if (dtype == Dtype::f32) convert_rows_to<float>(tensor);
  if (dtype == Dtype::f64) convert_rows_to<double>(tensor);
  if (dtype == Dtype::i64) convert_rows_to<std::int64_t>(tensor);
  tensor.spec.dtype = dtype;
}

}  // namespace lockstep::data
