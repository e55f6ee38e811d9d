// The entry point of the loader, for the starter and for python/lockstep/_base/library.py.
#pragma once

#include <cstdint>

namespace lockstep::wheel {

/// When the CUDA wheel loads its core with CUDA. The CPU wheel ignores it.
enum class CudaUse : std::uint8_t {
  never = 0,
  with_pytorch = 1,  ///< if there is a driver, and PyTorch has loaded the same major version of CUDA
  with_driver = 2,
  to_submit = 3,  ///< even without a driver, because a login node checks jobs for other nodes
};

}  // namespace lockstep::wheel

/// Chooses an MPI library, loads it and the liblockstep for its ABI, and returns the path of the latter. On
/// failure it returns null and sets both texts. The loader must be in the global scope.
extern "C" const char* lockstep_private_load(lockstep::wheel::CudaUse cuda, const char** problem,
                                             const char** hint);
