// The CUDA wheel has one core with CUDA and one without, and its loader chooses between them
// (packaging/wheel/cuda_search.h). The ranks of one job may therefore have different cores.
#pragma once

#include <optional>

namespace lockstep {

/// Plain data, because the loader is a separate library.
struct CudaObstacle {
  const char* problem = nullptr;  ///< "this machine has no NVIDIA driver"
  const char* hint = nullptr;
};

/// Returns why the CUDA wheel has loaded its core without CUDA; none in other builds.
[[nodiscard]] std::optional<CudaObstacle> cuda_obstacle();

}  // namespace lockstep
