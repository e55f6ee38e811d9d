// The queries of [NVML] that Lockstep and PyTorch make. NVML ignores CUDA_VISIBLE_DEVICES.
#include <strings.h>

#include <array>
#include <chrono>
#include <cstdio>
#include <string>

#include "kernels.h"
#include "tests/simulated_gpu/runtime/devices.h"
#include "tests/simulated_gpu/runtime/hardware.h"
#include "tests/simulated_gpu/runtime/memory.h"

namespace simulated_gpu {
namespace {

enum Result { kSuccess = 0, kNotFound = 6 };  // values of nvmlReturn_t
constexpr unsigned kWatts = 250;

std::array<char, 64> handles;
using Device = const char*;
int index_of(Device device) { return static_cast<int>(device - handles.data()); }

template <class Predicate>
Result find(Device* device, const Predicate& matches) {
  for (int i = 0; i < hardware.devices; ++i) {
    *device = &handles.at(static_cast<std::size_t>(i));
    if (matches(i)) return kSuccess;
  }
  return kNotFound;
}

}  // namespace

extern "C" {

LOCKSTEP_SUCCEEDS(nvmlInit)
LOCKSTEP_SUCCEEDS(nvmlInit_v2)
LOCKSTEP_SUCCEEDS(nvmlShutdown)
LOCKSTEP_SUCCEEDS(nvmlDeviceGetNvLinkRemoteDeviceType)
LOCKSTEP_SUCCEEDS(nvmlDeviceGetNvLinkRemotePciInfo_v2)

Result nvmlSystemGetCudaDriverVersion_v2(int* version) {
  cudaDriverGetVersion(version);
  return kSuccess;
}
Result nvmlDeviceGetCount_v2(unsigned* count) {
  *count = static_cast<unsigned>(hardware.devices);
  return kSuccess;
}
Result nvmlDeviceGetHandleByIndex_v2(int index, Device* device) {
  return find(device, [&](int i) { return i == index; });
}
Result nvmlDeviceGetHandleByUUID(const char* uuid, Device* device) {
  return find(device, [&](int i) { return uuid_of(i) == uuid; });
}
/// The PCI domain in `bus_id` may have four or eight digits.
Result nvmlDeviceGetHandleByPciBusId_v2(const char* bus_id, Device* device) {
  return find(device, [&](int i) {
    return strcasecmp(bus_id, bus_id_of(i).c_str()) == 0 ||
           strcasecmp(bus_id, ("0000" + bus_id_of(i)).c_str()) == 0;
  });
}
Result nvmlDeviceGetUUID(Device device, char* uuid, unsigned room) {
  std::snprintf(uuid, room, "%s", uuid_of(index_of(device)).c_str());
  return kSuccess;
}
/// nvmlUtilization_t: the percentages for the multiprocessors and for the memory.
Result nvmlDeviceGetUtilizationRates(Device /*device*/, unsigned* percent) {
  percent[0] = percent[1] = 100;
  return kSuccess;
}
Result nvmlDeviceGetCurrentClocksEventReasons(Device /*device*/, unsigned long long* reasons) {
  *reasons = static_cast<unsigned long long>(hardware.clock_reasons);
  return kSuccess;
}
/// Reports the energy since the driver was loaded, assuming constant power.
Result nvmlDeviceGetTotalEnergyConsumption(Device /*device*/, unsigned long long* millijoules) {
  const auto uptime = std::chrono::steady_clock::now().time_since_epoch();
  *millijoules = kWatts * static_cast<unsigned long long>(uptime / std::chrono::milliseconds(1));
  return kSuccess;
}
/// nvmlMemory_t: total, free and used bytes.
Result nvmlDeviceGetMemoryInfo(Device device, unsigned long long* bytes) {
  bytes[0] = static_cast<unsigned long long>(hardware.memory_mib) << 20;
  bytes[2] = allocated_bytes(index_of(device));
  bytes[1] = bytes[0] - bytes[2];
  return kSuccess;
}
Result nvmlDeviceGetComputeRunningProcesses(Device /*device*/, unsigned* count, void* /*processes*/) {
  *count = 0;
  return kSuccess;
}

}  // extern "C"

}  // namespace simulated_gpu
