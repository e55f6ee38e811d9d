// The launch of a kernel whose machine code cannot run here.
#pragma once

#include <cuda_runtime_api.h>

#include <string_view>

namespace simulated_gpu {

/// Enqueues a placeholder for a kernel, which takes its place in the stream's order. If values are computed,
/// a PyTorch operator must be running.
void skip_kernel(cudaStream_t stream, const char* name);

/// Returns the kernel of comm/compress/cuda/script_kernels.cuh with this name, or null.
[[nodiscard]] void* script_kernel(std::string_view name);
/// Enqueues such a kernel, which the emulated GPU computes.
void launch_script_kernel(void* kernel, dim3 grid, dim3 block, cudaStream_t stream, const void* argument);

/// The same for comm/copies/difference_kernels.cuh.
[[nodiscard]] void* difference_kernel(std::string_view name);
[[nodiscard]] bool is_difference_kernel(const void* kernel);
void launch_difference_kernel(void* kernel, dim3 grid, dim3 block, cudaStream_t stream, const void* argument);

}  // namespace simulated_gpu

/// Defines a C function that ignores its arguments and reports success.
#define LOCKSTEP_SUCCEEDS(name)     \
  int name##_succeeds() asm(#name); \
  int name##_succeeds() { return 0; }
