// The order of a picture's axes. Models take [channels, height, width]; Keras, PIL and h5py files mostly hold
// [height, width, channels], MATLAB [channels, width, height]. A reader around the reader puts them in order.
#pragma once

#include <string>

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Puts the channels of a tensor of three axes first. `layout` is "channels_first", "channels_last" or
/// "auto": then names of the axes or the shape tell. Leaves other tensors as they are. Adds a note where it
/// changes or assumes something.
void order_axes(StoredTensor& tensor, const std::string& layout);

}  // namespace lockstep::data
