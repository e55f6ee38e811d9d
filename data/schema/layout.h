// The axis order of images. Models take [channels, height, width]; Keras, PIL and h5py files mostly store
// [height, width, channels], and MATLAB [channels, width, height]. A wrapping reader transposes them.
#pragma once

#include <string>

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// The spatial extents of a sample that is stored channels first; empty if it has no channel axis.
/// `spatial_axes` is the setting: with 0, samples of three or four axes have channels.
[[nodiscard]] Shape spatial_shape(const Shape& sample, int spatial_axes);
/// The extent of that channel axis, or else 1.
[[nodiscard]] std::int64_t channels_of(const Shape& sample, int spatial_axes);

/// The number of channels of a target, given its `input` with channels first. Next to a volume, [D, H, W] is
/// one channel, although it has the rank of an image.
[[nodiscard]] std::int64_t target_channels_of(const Shape& target, const Shape& input, int spatial_axes);

/// Converts a tensor with a channel axis to channels first; other tensors are unchanged. `layout` is
/// "channels_first", "channels_last" or "auto", which infers it from the axis names or the shape. Adds a note
/// on any conversion or assumption.
void order_axes(StoredTensor& tensor, const std::string& layout, int spatial_axes = 0);
/// The same for a target, which has as many spatial axes as its `input`, given with channels first.
void order_target_axes(StoredTensor& target, const Shape& input, const std::string& layout, int spatial_axes);

}  // namespace lockstep::data
