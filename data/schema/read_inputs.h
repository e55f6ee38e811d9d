// Converts the input tensor to the shape and layout that models expect.
#pragma once

#include "core/config/options.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Reshapes flat rows to `data.shape` and converts to channels first according to `data.layout`. Throws
/// Fault::config if the shape has a different number of elements.
void read_inputs(StoredTensor& input, const Options& settings);

}  // namespace lockstep::data
