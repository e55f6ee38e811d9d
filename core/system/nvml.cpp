#include "core/system/nvml.h"

#include <dlfcn.h>

#include <array>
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

bool start_nvml() {
  static const bool kStarted = call_nvml("nvmlInit_v2");
  return kStarted;
}

/// Null if NVML does not know the GPU.
void* nvml_device(const char* lookup, const std::string& name) {
  void* device = nullptr;
  return start_nvml() && call_nvml(lookup, name.c_str(), &device) ? device : nullptr;
}

double nvml_energy_j(void* device) {
  unsigned long long millijoules = 0;
  const bool known =
      device != nullptr && call_nvml("nvmlDeviceGetTotalEnergyConsumption", device, &millijoules);
  return known ? static_cast<double>(millijoules) / 1e3 : -1;
}

}  // namespace

std::string gpu_name(const std::string& uuid) {
  std::string digits = uuid.substr(uuid.starts_with("GPU-") ? 4 : 0);
  std::erase(digits, '-');
  if (digits.size() != 32) return "";
  for (const std::size_t dash : {20U, 16U, 12U, 8U}) digits.insert(dash, "-");
  return "GPU-" + digits;
}

GpuLoad gpu_load(const std::string& uuid) {
  GpuLoad load;
  void* const device = nvml_device("nvmlDeviceGetHandleByUUID", gpu_name(uuid));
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
  return nvml_energy_j(nvml_device("nvmlDeviceGetHandleByPciBusId_v2", bus));
}

std::map<std::string, double> gpu_energies_j() {
  std::map<std::string, double> energies_j;
  unsigned count = 0;
  if (!start_nvml() || !call_nvml("nvmlDeviceGetCount_v2", &count)) return energies_j;
  for (unsigned index = 0; index < count; ++index) {
    void* device = nullptr;
    std::array<char, 96> uuid{};  // NVML_DEVICE_UUID_V2_BUFFER_SIZE
    if (!call_nvml("nvmlDeviceGetHandleByIndex_v2", index, &device) ||
        !call_nvml("nvmlDeviceGetUUID", device, uuid.data(), static_cast<unsigned>(uuid.size())))
      continue;
    if (const double joules = nvml_energy_j(device); joules >= 0) energies_j[uuid.data()] = joules;
  }
  return energies_j;
}

}  // namespace lockstep
