// Brings HDF5 datasets of different element types to one type, so that they can be joined.
#pragma once

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Returns a type that holds the values of both. If they differ, it is f32, f64 or i64.
[[nodiscard]] Dtype common_dtype(Dtype one, Dtype other);

/// Makes the tensor read as `dtype`, which is a common_dtype() of its own. Missing elements stay missing.
void convert_rows(StoredTensor& tensor, Dtype dtype);

}  // namespace lockstep::data
