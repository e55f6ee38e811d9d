// [Runtime API, "Device Management", "Error Handling" and "Version Management"]
#include "devices.h"

#include <unistd.h>

#include <pthread.h>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <sstream>
#include <utility>
#include <vector>

#include "hardware.h"

namespace simulated_gpu {
namespace {

thread_local int device_of_thread = 0;
thread_local cudaError_t last_error = cudaSuccess;

struct Driver {
  pid_t process = getpid();
  std::vector<int> visible;
};

/// Determines the visible devices. CUDA_VISIBLE_DEVICES is read only once. It lists indices or UUIDs, up to
/// the first invalid entry [Programming Guide, "CUDA Environment Variables"].
Driver start_driver() {
  Driver started;
  const char* listed = std::getenv("CUDA_VISIBLE_DEVICES");
  std::istringstream entries(listed == nullptr ? "" : listed);
  for (int i = 0; listed == nullptr && i < hardware.devices; ++i) started.visible.push_back(i);
  for (std::string entry; std::getline(entries, entry, ',');) {
    int i = 0;
    while (i < hardware.devices && entry != std::to_string(i) && entry != uuid_of(i)) ++i;
    if (i == hardware.devices) break;
    started.visible.push_back(i);
  }
  return started;
}

const Driver& driver() {
  // The driver is never destroyed, because threads may use it during exit.
  static const Driver& kDriver = *new Driver(start_driver());
  return kDriver;
}

/// Returns an error if `device` cannot be used. A process that is forked after the driver has started cannot
/// use any device [PyTorch manual, "Poison fork"].
cudaError_t check(int device) {
  static const bool kWatchesForks = pthread_atfork(nullptr, nullptr, [] { hardware.devices = 0; }) == 0;
  if (kWatchesForks && hardware.devices == 0 && getpid() != driver().process)
    return report(cudaErrorInitializationError);
  if (driver().visible.empty()) return report(cudaErrorNoDevice);
  return report(device >= 0 && std::cmp_less(device, driver().visible.size()) ? cudaSuccess
                                                                              : cudaErrorInvalidDevice);
}

/// The limits are those of [Programming Guide, "Technical Specifications per Compute Capability"].
cudaDeviceProp properties_of(int device) {
  cudaDeviceProp p{};
  std::snprintf(p.name, sizeof p.name, "simulated GPU");
  p.uuid.bytes[0] = 0x51;
  p.uuid.bytes[15] = static_cast<char>(physical(device));
  p.pciBusID = physical(device) + 1;
  p.major = static_cast<int>(hardware.capability / 10);
  p.minor = static_cast<int>(hardware.capability % 10);
  p.multiProcessorCount = static_cast<int>(hardware.multiprocessors);
  p.totalGlobalMem = static_cast<std::size_t>(hardware.memory_mib) << 20;
  p.sharedMemPerBlockOptin = p.sharedMemPerMultiprocessor = static_cast<std::size_t>(hardware.shared_bytes);
  p.sharedMemPerBlock = 48 << 10;
  p.l2CacheSize = 40 << 20;
  p.warpSize = p.maxBlocksPerMultiProcessor = 32;
  p.maxThreadsPerBlock = p.maxThreadsDim[0] = p.maxThreadsDim[1] = 1024;
  p.maxThreadsDim[2] = 64;
  p.maxThreadsPerMultiProcessor = 2048;
  p.maxGridSize[0] = INT32_MAX;
  p.maxGridSize[1] = p.maxGridSize[2] = 65535;
  p.regsPerBlock = p.regsPerMultiprocessor = 64 << 10;
  return p;
}

int attribute_of(const cudaDeviceProp& p, cudaDeviceAttr attribute) {
  const std::pair<cudaDeviceAttr, int> known[] = {
      {cudaDevAttrComputeCapabilityMajor, p.major},
      {cudaDevAttrComputeCapabilityMinor, p.minor},
      {cudaDevAttrMultiProcessorCount, p.multiProcessorCount},
      {cudaDevAttrWarpSize, p.warpSize},
      {cudaDevAttrMaxGridDimX, p.maxGridSize[0]},
      {cudaDevAttrMaxSharedMemoryPerBlock, static_cast<int>(p.sharedMemPerBlock)},
      {cudaDevAttrMaxSharedMemoryPerBlockOptin, static_cast<int>(p.sharedMemPerBlockOptin)},
      {cudaDevAttrClockRate, 1'000'000},  // kHz, so a cycle of torch.cuda._sleep() is a nanosecond
  };
  for (const auto& [each, value] : known)
    if (each == attribute) return value;
  return 0;
}

}  // namespace

void (*on_device_count)() = nullptr;

int current_device() { return device_of_thread; }
int physical(int device) { return driver().visible.at(static_cast<std::size_t>(device)); }

std::string uuid_of(int physical_device) {
  char text[48];
  std::snprintf(text, sizeof text, "GPU-51000000-0000-0000-0000-%012x", physical_device);
  return text;
}

std::string bus_id_of(int physical_device) {
  char text[24];
  std::snprintf(text, sizeof text, "0000:%02X:00.0", physical_device + 1);
  return text;
}

bool has_context(int device) { return (counters.contexts >> physical(device) & 1) != 0; }

/// The context is created on first use [Programming Guide, "Initialization"].
cudaError_t use_context() {
  if (const cudaError_t status = check(device_of_thread)) return status;
  if (has_context(device_of_thread)) return cudaSuccess;
  const std::int64_t own = std::int64_t{1} << physical(device_of_thread);
  const bool has_other = (counters.contexts.fetch_or(own) & ~own) != 0;
  if (const char* log = std::getenv("SIMULATED_GPU_CONTEXT_LOG"); log != nullptr && has_other) {
    std::ofstream(log, std::ios::app)
        << "process " << getpid() << " has a further context on GPU " << physical(device_of_thread) << '\n';
  }
  return cudaSuccess;
}

cudaError_t report(cudaError_t status) {
  if (status != cudaSuccess) last_error = status;
  return status;
}

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

cudaError_t cudaGetLastError() { return std::exchange(last_error, cudaSuccess); }
cudaError_t cudaPeekAtLastError() { return last_error; }
const char* cudaGetErrorString(cudaError_t error) {
  const std::pair<cudaError_t, const char*> texts[] = {
      {cudaErrorMemoryAllocation, "out of memory"},
      {cudaErrorInitializationError, "initialization error"},
      {cudaErrorInvalidConfiguration, "invalid configuration argument"},
      {cudaErrorNoDevice, "no CUDA-capable device is detected"},
      {cudaErrorInvalidDevice, "invalid device ordinal"},
      {cudaErrorECCUncorrectable, "uncorrectable ECC error encountered"},
      {cudaErrorIllegalAddress, "an illegal memory access was encountered"},
      {cudaErrorStreamCaptureUnsupported, "operation not permitted when stream is capturing"},
      {cudaErrorStreamCaptureInvalidated, "operation failed due to a previous error during capture"},
      {cudaErrorStreamCaptureUnjoined, "capturing stream has unjoined work"},
      {cudaErrorCapturedEvent, "operation not permitted on an event last recorded in a capturing stream"},
  };
  for (const auto& [each, text] : texts)
    if (each == error) return text;
  return "refused by the simulated GPU";
}

cudaError_t cudaGetDeviceCount(int* count) {
  if (on_device_count != nullptr) on_device_count();
  *count = static_cast<int>(driver().visible.size());
  return check(0);
}
cudaError_t cudaGetDevice(int* device) {
  *device = device_of_thread;
  return check(device_of_thread);
}
/// Since CUDA 12, this call also creates the context.
cudaError_t cudaSetDevice(int device) {
  if (const cudaError_t status = check(device)) return status;
  device_of_thread = device;
  return use_context();
}
cudaError_t cudaGetDeviceProperties(cudaDeviceProp* properties, int device) {
  if (const cudaError_t status = check(device)) return status;
  *properties = properties_of(device);
  return cudaSuccess;
}
cudaError_t cudaDeviceGetAttribute(int* value, cudaDeviceAttr attribute, int device) {
  if (const cudaError_t status = check(device)) return status;
  *value = attribute_of(properties_of(device), attribute);
  return cudaSuccess;
}
cudaError_t cudaDeviceGetPCIBusId(char* text, int room, int device) {
  if (const cudaError_t status = check(device)) return status;
  std::snprintf(text, static_cast<std::size_t>(room), "%s", bus_id_of(physical(device)).c_str());
  return cudaSuccess;
}
cudaError_t cudaDeviceCanAccessPeer(int* can, int device, int /*peer*/) {
  *can = 0;
  return check(device);
}
cudaError_t cudaDriverGetVersion(int* version) {
  *version = CUDART_VERSION;
  return cudaSuccess;
}
cudaError_t cudaRuntimeGetVersion(int* version) { return cudaDriverGetVersion(version); }

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
