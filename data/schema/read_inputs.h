// Brings the tensor that feeds a model into the form that models take.
#pragma once

#include "core/config/options.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Gives flat rows the shape of `data.shape`, and puts channels first as `data.layout` says. Throws
/// Fault::config when the shape has other numbers of elements.
void read_inputs(StoredTensor& input, const Options& settings);

}  // namespace lockstep::data
