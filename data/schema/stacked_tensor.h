// Concatenates several HDF5 datasets along the channel axis, in the given order.
#pragma once

#include <vector>

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Numbers and vectors become the columns of one vector. A [height, width] sample is one channel. Throws
/// Fault::data if heights, widths, row counts or dtypes differ.
[[nodiscard]] StoredTensor stack_tensors(std::vector<StoredTensor> parts);

}  // namespace lockstep::data
