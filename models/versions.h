// Which libraries the backends run with, for --version.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "core/error.h"

namespace lockstep::models {

/// Name and "built with, found" of the GPU backend's libraries; empty in a build without one.
[[nodiscard]] std::vector<std::pair<std::string, std::string>> cuda_libraries();

/// Whether this is a CUDA build without cuDNN, which built-in convolutions and attention need on GPUs.
[[nodiscard]] bool lacks_cudnn();
/// The error for such a model, with the remedy.
[[nodiscard]] Error missing_cudnn();

}  // namespace lockstep::models
