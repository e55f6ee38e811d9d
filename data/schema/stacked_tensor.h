// Several datasets as one tensor: their planes become its channels, in the order given.
#pragma once

#include <vector>

#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Samples [height, width] count as one channel. Throws Fault::data when planes, rows or types differ.
[[nodiscard]] StoredTensor stack_tensors(std::vector<StoredTensor> parts);

}  // namespace lockstep::data
