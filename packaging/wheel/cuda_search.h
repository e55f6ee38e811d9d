// Loads NVIDIA's libraries for the CUDA wheel, and checks their versions and the driver's, as described in
// docs/guides/install.md#the-cuda-wheel. It never starts the driver, which would fix CUDA_VISIBLE_DEVICES.
#pragma once

#include <filesystem>
#include <string_view>

namespace lockstep::wheel {

/// The process that loads Lockstep.
struct Caller {
  std::string_view command;  ///< "train"; empty in a user's own program
  bool in_python = false;
};

/// Returns false for the commands that load the same code as in the CPU wheel on every machine. Throws
/// LoadFailure for an unknown value of LOCKSTEP_CUDA.
[[nodiscard]] bool wants_cuda(const Caller& caller);

/// `prefix` is the Python environment that Lockstep is installed in. Throws LoadFailure, and then leaves the
/// libraries loaded that it has already checked.
void load_cuda_libraries(const std::filesystem::path& prefix, const Caller& caller);

}  // namespace lockstep::wheel
