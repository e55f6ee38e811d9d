// The devices that this process sees, its contexts on them, and each thread's device and last error.
#pragma once

#include <cuda_runtime_api.h>

#include <string>

namespace simulated_gpu {

/// Returns the calling thread's device, as an index into the visible devices.
[[nodiscard]] int current_device();
/// Returns the index of a visible device among all devices of the machine. NVML and nvidia-smi use this
/// index.
[[nodiscard]] int physical(int device);
[[nodiscard]] std::string uuid_of(int physical_device);
[[nodiscard]] std::string bus_id_of(int physical_device);

/// Creates the context of the current device, as the first call that needs one does.
[[nodiscard]] cudaError_t use_context();
[[nodiscard]] bool has_context(int device);
/// Called by cudaGetDeviceCount(), with which PyTorch starts to use CUDA.
extern void (*on_device_count)();

/// Returns the status, and keeps an error for cudaGetLastError().
cudaError_t report(cudaError_t status);

}  // namespace simulated_gpu
