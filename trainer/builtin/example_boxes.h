// The image on which a report draws the boxes of an example.
#pragma once

#include <cstdint>
#include <span>

#include "data/dataset.h"
#include "trainer/metric/example.h"

namespace lockstep::trainer {

/// Adds to each example the stored input of its sample in `indices`. 8-bit images with three channels are
/// shown in colour. Of other inputs, the channel that differs most between the true boxes and the rest is
/// shown, the same for all examples.
void add_box_backgrounds(std::span<Example> examples, std::span<const std::int64_t> indices,
                         const data::Dataset& samples, int input);

}  // namespace lockstep::trainer
