#include "models/ops/cuda/versions.h"

#include <cublasLt.h>
#include <spdlog/fmt/fmt.h>

namespace lockstep::models {

std::string library_versions(std::size_t built, std::size_t found) {
  const auto text = [](std::size_t n) { return fmt::format("{}.{}.{}", n / 10000, n / 100 % 100, n % 100); };
  return fmt::format("{}, found {}", text(built), text(found));
}

std::vector<std::pair<std::string, std::string>> cuda_backend_libraries() {
  return {{"cuDNN", cudnn_versions()}, {"cuBLASLt", library_versions(CUBLAS_VERSION, cublasLtGetVersion())}};
}

}  // namespace lockstep::models
