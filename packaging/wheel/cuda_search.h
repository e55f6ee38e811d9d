// Loads NVIDIA's libraries for the CUDA wheel, and checks their versions and the driver's, as described in
// docs/guides/install.md#the-cuda-wheel. It never starts the driver, which would fix CUDA_VISIBLE_DEVICES.
#pragma once

#include <filesystem>

#include "packaging/wheel/loader.h"

namespace lockstep::wheel {

/// `prefix` is the Python environment that Lockstep is installed in. Throws LoadFailure, and then leaves the
/// libraries loaded that it has already checked.
void load_cuda_libraries(const std::filesystem::path& prefix, CudaUse use);

}  // namespace lockstep::wheel
