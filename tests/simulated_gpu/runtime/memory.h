// Device memory is host memory that only the work of a stream may touch. Where the CPU has protection keys,
// any other access is a segmentation fault, as it is with a GPU.
#pragma once

#include <cuda_runtime_api.h>

#include <cstddef>

namespace simulated_gpu {

/// Returns the kind of memory at `address`. cudaMemoryTypeHost means pinned, and cudaMemoryTypeUnregistered
/// pageable.
[[nodiscard]] cudaMemoryType type_of(const void* address);
/// Returns the bytes that this process has allocated on a physical device.
[[nodiscard]] std::size_t allocated_bytes(int physical_device);

/// While it lives, this thread may touch device memory. So may the threads that it starts meanwhile.
class DeviceAccess {
 public:
  DeviceAccess();
  ~DeviceAccess();
  DeviceAccess(const DeviceAccess&) = delete;
  DeviceAccess& operator=(const DeviceAccess&) = delete;

 private:
  int before_;
};

}  // namespace simulated_gpu
