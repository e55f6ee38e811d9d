// What NVIDIA's driver reports about a GPU. Its library, NVML, is opened at the first call, so this needs no
// CUDA build and works where there is no driver.
//
// A GPU is named by its UUID: 32 hexadecimal digits, with or without dashes and the prefix "GPU-".
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

namespace lockstep {

struct GpuLoad {
  double utilisation = -1;  ///< the fraction of the last second in which a kernel ran; negative: unknown
  std::uint32_t throttling =
      0;  ///< NVML's reasons for reduced clocks, of those that throttling_names() knows
};

/// NVML's SwPowerCap: the GPU is at its power limit, which is usual under full load.
inline constexpr std::uint32_t kAtPowerLimit = 0x04;

[[nodiscard]] GpuLoad gpu_load(const std::string& uuid);
/// Some of "power", "thermal" and "hardware".
[[nodiscard]] std::vector<std::string> throttling_names(std::uint32_t throttling);

/// Joules since the driver was loaded; negative if unknown. `bus` is the PCI bus ID.
[[nodiscard]] double gpu_energy_j(const std::string& bus);
/// The same for every GPU that has a counter, by its gpu_name().
[[nodiscard]] std::map<std::string, double> gpu_energies_j();
/// Returns NVML's form of a UUID: "GPU-01234567-89ab-cdef-0123-456789abcdef". Empty if it is invalid.
[[nodiscard]] std::string gpu_name(const std::string& uuid);

}  // namespace lockstep
