// The launch of a kernel whose code cannot run here.
#pragma once

#include <cuda_runtime_api.h>

namespace simulated_gpu {

/// Enqueues a placeholder for a kernel, which takes its place in the stream's order. If values are computed,
/// a PyTorch operator must be running.
void skip_kernel(cudaStream_t stream, const char* name);

}  // namespace simulated_gpu

/// Defines a C function that ignores its arguments and reports success.
#define LOCKSTEP_SUCCEEDS(name)     \
  int name##_succeeds() asm(#name); \
  int name##_succeeds() { return 0; }
