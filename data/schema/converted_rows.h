// Converts the rows of a tensor while they are read: to another element type, or by any function.
#pragma once

#include <algorithm>
#include <utility>

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Makes the tensor read through `convert(stored, first_row, samples, into)`, which must be thread-safe.
/// `stored` has the samples as the tensor's spec describes them now; the caller then updates the spec.
template <class Convert>
void convert_samples(StoredTensor& tensor, Convert convert) {
  const auto per_row = static_cast<std::size_t>(tensor.samples_per_row);
  tensor.reader =
      rows_from([reader = std::move(tensor.reader), bytes = tensor.spec.bytes(), per_row,
                 function = std::move(convert)](std::int64_t first, std::int64_t count, std::byte* into) {
        thread_local std::vector<std::byte> spare;
        // Taken out while in use: `reader` may be a conversion of this type too.
        std::vector<std::byte> stored = std::exchange(spare, {});
        const std::size_t samples = static_cast<std::size_t>(count) * per_row;
        stored.resize(std::max(stored.size(), samples * bytes));
        reader->read(first, count, stored.data());
        function(stored.data(), first, samples, into);
        spare = std::move(stored);
      });
}

/// Returns a type that holds the values of both. If they differ, it is f32, f64 or i64.
[[nodiscard]] Dtype common_dtype(Dtype one, Dtype other);

/// Makes the tensor read as `dtype`, which is f32, f64 or i64. Missing elements stay missing.
void convert_rows(StoredTensor& tensor, Dtype dtype);

}  // namespace lockstep::data
