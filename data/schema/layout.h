// The axis order of images. Models take [channels, height, width]; Keras, PIL and h5py files mostly store
// [height, width, channels], and MATLAB [channels, width, height]. A wrapping reader transposes them.
#pragma once

#include <string>

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Converts a 3-D tensor to channels first; other tensors are unchanged. `layout` is "channels_first",
/// "channels_last" or "auto", which infers it from the axis names or the shape. Adds a note on any conversion
/// or assumption.
void order_axes(StoredTensor& tensor, const std::string& layout);

}  // namespace lockstep::data
