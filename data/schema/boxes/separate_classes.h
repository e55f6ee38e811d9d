// Boxes as torchvision keeps them: coordinates [rows, 4], and their classes in another tensor [rows].
#pragma once

#include "core/config/options.h"
#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

/// Whether the part has such boxes, and classes that cannot be the one-hot label of the whole sample.
[[nodiscard]] bool has_separate_classes(SplitPart& part, const Options& settings);

/// Replaces both tensors by one of shape [rows, 5], with the class where data.box_columns has it. Does
/// nothing unless the part has boxes of four columns. Throws Fault::data if it has no classes for them.
void join_separate_classes(SplitPart& part, const Options& settings);

}  // namespace lockstep::data
