// The launch of a kernel whose code cannot run here.
#pragma once

#include <cuda_runtime_api.h>

namespace simulated_gpu {

/// The kernel takes a place in the stream. If values are computed, an operator of PyTorch must be running.
void skip_kernel(cudaStream_t stream, const char* name);

}  // namespace simulated_gpu

/// Defines a C function that ignores its arguments and reports success.
#define LOCKSTEP_SUCCEEDS(name)     \
  int name##_succeeds() asm(#name); \
  int name##_succeeds() { return 0; }
