// The allocating functions of [Runtime API, "Memory Management"].
#include "memory.h"

#include <sys/mman.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <mutex>
#include <optional>

#include "devices.h"
#include "hardware.h"
#include "streams.h"

namespace simulated_gpu {
namespace {

struct Block {
  std::size_t bytes = 0;
  cudaMemoryType type = cudaMemoryTypeUnregistered;
  int device = 0;
};

std::mutex blocks_mutex;
// The map is never destroyed, because threads may use it during exit.
auto& blocks = *new std::map<std::uintptr_t, Block>;
const int kProtectionKey = pkey_alloc(0, PKEY_DISABLE_ACCESS);  // -1 if the CPU has none

std::uintptr_t number_of(const void* address) { return reinterpret_cast<std::uintptr_t>(address); }
std::size_t total_bytes() { return static_cast<std::size_t>(hardware.memory_mib) << 20; }

Block block_of(const void* address) {
  const std::scoped_lock lock(blocks_mutex);
  auto found = blocks.upper_bound(number_of(address));
  if (found == blocks.begin()) return {};
  --found;
  return number_of(address) < found->first + found->second.bytes ? found->second : Block{};
}

void remember(const void* address, std::size_t bytes, cudaMemoryType type) {
  const std::scoped_lock lock(blocks_mutex);
  blocks[number_of(address)] = {bytes, type, current_device()};
}

std::optional<Block> forget(const void* address) {
  const std::scoped_lock lock(blocks_mutex);
  const auto node = blocks.extract(number_of(address));
  return node.empty() ? std::nullopt : std::optional(node.mapped());
}

cudaError_t allocate(void** address, std::size_t bytes, cudaMemoryType type) {
  *address = nullptr;
  if (const cudaError_t status = use_context()) return status;
  if (const cudaError_t status = unless_capturing()) return status;
  if (bytes == 0) return cudaSuccess;
  const bool on_device = type == cudaMemoryTypeDevice;
  if (on_device &&
      (bytes > total_bytes() || allocated_bytes(physical(current_device())) + bytes > total_bytes()))
    return report(cudaErrorMemoryAllocation);
  void* const mapped =
      mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (mapped == MAP_FAILED) return report(cudaErrorMemoryAllocation);
  if (on_device) madvise(mapped, bytes, MADV_DONTFORK);
  if (on_device && kProtectionKey >= 0) pkey_mprotect(mapped, bytes, PROT_READ | PROT_WRITE, kProtectionKey);
  remember(mapped, bytes, type);
  *address = mapped;
  return cudaSuccess;
}

/// Frees a block after waiting for the device. cudaFree() "may perform implicit synchronization", and must
/// not take memory from work that uses it.
cudaError_t release(void* address) {
  if (address == nullptr) return use_context();
  if (const cudaError_t status = wait_for_device()) return status;
  const std::optional<Block> block = forget(address);
  return report(block && munmap(address, block->bytes) == 0 ? cudaSuccess : cudaErrorInvalidValue);
}

}  // namespace

cudaMemoryType type_of(const void* address) { return block_of(address).type; }

std::size_t allocated_bytes(int physical_device) {
  const std::scoped_lock lock(blocks_mutex);
  std::size_t bytes = 0;
  for (const auto& [address, block] : blocks)
    if (block.type == cudaMemoryTypeDevice && physical(block.device) == physical_device) bytes += block.bytes;
  return bytes;
}

DeviceAccess::DeviceAccess() : before_(kProtectionKey < 0 ? -1 : pkey_get(kProtectionKey)) {
  if (before_ > 0) pkey_set(kProtectionKey, 0);
}
DeviceAccess::~DeviceAccess() {
  if (before_ > 0) pkey_set(kProtectionKey, static_cast<unsigned>(before_));
}

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

cudaError_t cudaMalloc(void** address, std::size_t bytes) {
  return allocate(address, bytes, cudaMemoryTypeDevice);
}
cudaError_t cudaHostAlloc(void** address, std::size_t bytes, unsigned /*flags*/) {
  return allocate(address, bytes, cudaMemoryTypeHost);
}
cudaError_t cudaMallocHost(void** address, std::size_t bytes) { return cudaHostAlloc(address, bytes, 0); }
cudaError_t cudaFree(void* address) { return release(address); }
cudaError_t cudaFreeHost(void* address) { return release(address); }

cudaError_t cudaHostRegister(void* address, std::size_t bytes, unsigned /*flags*/) {
  remember(address, bytes, cudaMemoryTypeHost);
  return use_context();
}
cudaError_t cudaHostUnregister(void* address) {
  return report(forget(address) ? cudaSuccess : cudaErrorHostMemoryNotRegistered);
}

cudaError_t cudaMemGetInfo(std::size_t* free, std::size_t* total) {
  if (const cudaError_t status = use_context()) return status;
  *total = total_bytes();
  *free = *total - std::min(*total, allocated_bytes(physical(current_device())));
  return cudaSuccess;
}
cudaError_t cudaPointerGetAttributes(cudaPointerAttributes* attributes, const void* address) {
  const Block block = block_of(address);
  *attributes = {};
  attributes->type = block.type;
  attributes->device = block.device;
  return cudaSuccess;
}

cudaError_t cudaIpcGetMemHandle(cudaIpcMemHandle_t* /*handle*/, void* /*address*/) {
  return report(cudaErrorNotSupported);
}
cudaError_t cudaIpcOpenMemHandle(void** /*address*/, cudaIpcMemHandle_t /*handle*/, unsigned /*flags*/) {
  return report(cudaErrorNotSupported);
}
cudaError_t cudaIpcCloseMemHandle(void* /*address*/) { return report(cudaErrorNotSupported); }

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
