// Converts the input tensor to the shape and layout that models expect.
#pragma once

#include "core/config/options.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Reshapes flat rows to `data.shape` and converts to channels first according to `data.layout`. A sample of
/// only `data.spatial_axes` axes gets one channel. Throws Fault::config if these settings do not match the
/// samples.
void read_inputs(StoredTensor& input, const Options& settings);

}  // namespace lockstep::data
