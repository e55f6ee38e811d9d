// Versions of cuDNN and cuBLASLt.
#pragma once

#include <cstddef>
#include <string>
#include <utility>
#include <vector>

namespace lockstep::models {

/// "9.19.0, found 9.20.0", of a library that counts 10000 * major + 100 * minor + patch.
[[nodiscard]] std::string library_versions(std::size_t built, std::size_t found);
/// The same of cuDNN; "no" in a build without it.
[[nodiscard]] std::string cudnn_versions();

/// As models/versions.h's cuda_libraries().
[[nodiscard]] std::vector<std::pair<std::string, std::string>> cuda_backend_libraries();

}  // namespace lockstep::models
