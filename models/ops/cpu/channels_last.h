// Converts a batch of images from PyTorch's order to the channels-last order of this backend.
#pragma once

#include "core/shape.h"

namespace lockstep::models::cpu {

/// T is float or Bf16.
template <class T>
void store_channels_last(const float* dense, const Shape& batch, T* stored, int threads);

}  // namespace lockstep::models::cpu
