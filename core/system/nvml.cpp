#include "core/system/nvml.h"

#include <dlfcn.h>

#include <utility>

namespace lockstep {

namespace {

constexpr int kNvmlSuccess = 0;
/// nvmlClocksThrottleReason: SwPowerCap and HwPowerBrakeSlowdown; Sw- and HwThermalSlowdown; HwSlowdown.
constexpr std::pair<std::uint32_t, const char*> kThrottleReasons[] = {
    {kAtPowerLimit | 0x80, "power"}, {0x20 | 0x40, "thermal"}, {0x08, "hardware"}};

/// Calls a function of NVML. Returns false if it is missing or fails.
template <class... Arguments>
bool call_nvml(const char* name, Arguments... arguments) {
  static void* const kLibrary = ::dlopen("libnvidia-ml.so.1", RTLD_NOW);
  if (kLibrary == nullptr) return false;
  const auto function = reinterpret_cast<int (*)(Arguments...)>(::dlsym(kLibrary, name));
  return function != nullptr && function(arguments...) == kNvmlSuccess;
}

/// Null if NVML does not know the GPU.
void* nvml_device(const char* lookup, const std::string& name) {
  static const bool kStarted = call_nvml("nvmlInit_v2");
  void* device = nullptr;
  return kStarted && call_nvml(lookup, name.c_str(), &device) ? device : nullptr;
}

/// "GPU-01234567-89ab-cdef-0123-456789abcdef".
std::string nvml_uuid(const std::string& uuid) {
  std::string digits = uuid.substr(uuid.starts_with("GPU-") ? 4 : 0);
  std::erase(digits, '-');
  if (digits.size() != 32) return "";
  for (const std::size_t dash : {20U, 16U, 12U, 8U}) digits.insert(dash, "-");
  return "GPU-" + digits;
}

}  // namespace

GpuLoad gpu_load(const std::string& uuid) {
  GpuLoad load;
  void* const device = nvml_device("nvmlDeviceGetHandleByUUID", nvml_uuid(uuid));
  if (device == nullptr) return load;
  struct {
    unsigned gpu = 0, memory = 0;
  } percent;
  if (call_nvml("nvmlDeviceGetUtilizationRates", device, static_cast<void*>(&percent)))
    load.utilisation = percent.gpu / 100.0;
  if (unsigned long long reasons = 0;
      call_nvml("nvmlDeviceGetCurrentClocksEventReasons", device, &reasons) ||
      call_nvml("nvmlDeviceGetCurrentClocksThrottleReasons", device, &reasons))
    for (const auto& [bits, name] : kThrottleReasons)
      load.throttling |= static_cast<std::uint32_t>(reasons) & bits;
  return load;
}

std::vector<std::string> throttling_names(std::uint32_t throttling) {
  std::vector<std::string> names;
  for (const auto& [bits, name] : kThrottleReasons)
    if ((throttling & bits) != 0) names.emplace_back(name);
  return names;
}

double gpu_energy_j(const std::string& bus) {
  void* const device = nvml_device("nvmlDeviceGetHandleByPciBusId_v2", bus);
  unsigned long long millijoules = 0;
  const bool known =
      device != nullptr && call_nvml("nvmlDeviceGetTotalEnergyConsumption", device, &millijoules);
  return known ? static_cast<double>(millijoules) / 1e3 : -1;
}

}  // namespace lockstep
