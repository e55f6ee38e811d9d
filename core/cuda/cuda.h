// What code that speaks CUDA needs of core/: checked calls, the native stream behind a Stream, pinned host
// memory. Include it from CUDA folders only.
#pragma once

#include <cuda_runtime_api.h>

#include <cstddef>

#include "core/device/memory.h"
#include "core/device/stream.h"
#include "core/error.h"

namespace lockstep::cuda {

/// Whether the GPU or its node is at fault, so that the same job could run elsewhere.
[[nodiscard]] bool is_hardware_fault(cudaError_t status);
/// Fault::unfit for a hardware fault, otherwise Fault::device.
[[nodiscard]] Error error_of(cudaError_t status, const char* call);
/// For errors of cuBLAS, cuDNN and NCCL, whose codes hide the cause: Fault::unfit if the calling thread's GPU
/// has a hardware fault or the message quotes one, otherwise `error`.
[[nodiscard]] Error library_error(const Error& error);
/// Throws error_of() unless the call succeeded.
void check(cudaError_t status, const char* call);
/// After a kernel launch: throws what the launch itself refused.
void check_launch(const char* kernel);

/// Makes `device` the calling thread's device. Cheap when it already is.
void use(Device device);
/// The cudaStream_t behind a Stream on a GPU; makes its device the calling thread's. Throws Fault::internal
/// for a host stream.
[[nodiscard]] cudaStream_t native(Stream& stream);
/// Enqueues a copy between two places that GPUs reach; nothing when there are no bytes.
void copy_on_device(void* to, const void* from, std::size_t bytes, cudaStream_t on);
/// kScratchBytes of zeroed device memory that belong to the stream, for reductions. What uses them leaves
/// them zero.
[[nodiscard]] void* scratch(Stream& stream);
inline constexpr std::size_t kScratchBytes = 64 << 10;
/// Multiprocessors of the device, asked once.
[[nodiscard]] int multiprocessors(Device device);
/// 75 for sm_75.
[[nodiscard]] int compute_capability(Device device);
/// The first compute capability with bf16, TF32 and cuDNN's fused attention.
inline constexpr int kAmpere = 80;

/// Zeroed page-locked host memory (its Memory::device() is the host): copies to and from a GPU run
/// asynchronously.
[[nodiscard]] Memory allocate_pinned(std::size_t bytes);

}  // namespace lockstep::cuda
