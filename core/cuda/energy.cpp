#include "core/cuda/energy.h"

#include <array>

#include "core/cuda/cuda.h"
#include "core/system/nvml.h"

namespace lockstep::cuda {

double energy_j(Device device) {
  std::array<char, 32> bus{};
  if (cudaDeviceGetPCIBusId(bus.data(), static_cast<int>(bus.size()), device.index) != cudaSuccess) return -1;
  return gpu_energy_j(bus.data());
}

}  // namespace lockstep::cuda
