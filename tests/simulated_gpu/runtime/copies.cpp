// Copies and fills. When the host waits is stated in [Runtime API, "API synchronization behavior"].
#include <cstring>
#include <memory>
#include <vector>

#include "devices.h"
#include "hardware.h"
#include "memory.h"
#include "operation.h"
#include "streams.h"

namespace simulated_gpu {

thread_local constinit Operation* operation = nullptr;

namespace {

bool is_meaningless() { return operation != nullptr && operation->launched; }

struct Rows {
  void* to;
  std::size_t to_pitch;
  const void* from;
  std::size_t from_pitch, width, height;

  void copy() const {
    for (std::size_t row = 0; row < height; ++row)
      std::memmove(static_cast<char*>(to) + row * to_pitch, static_cast<const char*>(from) + row * from_pitch,
                   width);
  }
};

/// Returns the work for a copy from pageable memory. As in CUDA, the source is copied to a staging buffer
/// before the call returns.
Work staged(const Rows& rows) {
  const auto buffer = std::make_shared<std::vector<char>>(rows.width * rows.height);
  Rows{buffer->data(), rows.width, rows.from, rows.from_pitch, rows.width, rows.height}.copy();
  return [=] { Rows{rows.to, rows.to_pitch, buffer->data(), rows.width, rows.width, rows.height}.copy(); };
}

cudaError_t copy_async(const Rows& rows, cudaStream_t stream) {
  if (const cudaError_t status = use_context()) return status;
  const std::size_t bytes = rows.width * rows.height;
  const cudaMemoryType to = type_of(rows.to), from = type_of(rows.from);
  const bool to_device = to == cudaMemoryTypeDevice, from_device = from == cudaMemoryTypeDevice;
  if (to_device != from_device)
    (to_device ? counters.bytes_to_device : counters.bytes_to_host) += static_cast<std::int64_t>(bytes);
  if (is_meaningless() && !to_device) {
    operation->read_back = true;
    std::memset(rows.to, 0, bytes);
  }
  if (hardware.values == 0 && bytes == 1 && from_device && !to_device) {
    enqueue(stream, [rows] { std::memset(rows.to, 1, 1); });  // so that a comparison finds no difference
  } else if (is_meaningless() || !moves(bytes)) {
    enqueue(stream, nullptr);
  } else {
    enqueue(
        stream, from == cudaMemoryTypeUnregistered ? staged(rows) : [rows] { rows.copy(); });
  }
  const bool host_waits = to == cudaMemoryTypeUnregistered || (!to_device && !from_device);
  return host_waits ? cudaStreamSynchronize(stream) : cudaSuccess;
}

}  // namespace

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

cudaError_t cudaMemcpy2DAsync(void* to, std::size_t to_pitch, const void* from, std::size_t from_pitch,
                              std::size_t width, std::size_t height, cudaMemcpyKind /*kind*/,
                              cudaStream_t stream) {
  return width == 0 ? cudaSuccess : copy_async({to, to_pitch, from, from_pitch, width, height}, stream);
}
cudaError_t cudaMemcpyAsync(void* to, const void* from, std::size_t bytes, cudaMemcpyKind kind,
                            cudaStream_t stream) {
  return cudaMemcpy2DAsync(to, bytes, from, bytes, bytes, 1, kind, stream);
}
cudaError_t cudaMemcpyPeerAsync(void* to, int /*to_device*/, const void* from, int /*from_device*/,
                                std::size_t bytes, cudaStream_t stream) {
  return cudaMemcpyAsync(to, from, bytes, cudaMemcpyDefault, stream);
}

/// A copy between devices does not block the host. A copy from pageable memory waits for earlier work, but
/// not for the copy itself.
cudaError_t cudaMemcpy(void* to, const void* from, std::size_t bytes, cudaMemcpyKind kind) {
  const cudaMemoryType target = type_of(to), source = type_of(from);
  const bool to_device = target == cudaMemoryTypeDevice;
  if (to_device && source == cudaMemoryTypeUnregistered) {
    if (const cudaError_t status = cudaStreamSynchronize(nullptr)) return status;
  }
  if (const cudaError_t status = cudaMemcpyAsync(to, from, bytes, kind, nullptr)) return status;
  const bool pinned = to_device ? source == cudaMemoryTypeHost : target == cudaMemoryTypeHost;
  return pinned ? cudaStreamSynchronize(nullptr) : cudaSuccess;
}

cudaError_t cudaMemsetAsync(void* address, int value, std::size_t bytes, cudaStream_t stream) {
  if (const cudaError_t status = use_context()) return status;
  enqueue(
      stream, is_meaningless() || !moves(bytes) ? Work() : [=] { std::memset(address, value, bytes); });
  return cudaSuccess;
}
/// The host waits only if the target is pinned host memory.
cudaError_t cudaMemset(void* address, int value, std::size_t bytes) {
  if (const cudaError_t status = cudaMemsetAsync(address, value, bytes, nullptr)) return status;
  return type_of(address) == cudaMemoryTypeHost ? cudaStreamSynchronize(nullptr) : cudaSuccess;
}

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
