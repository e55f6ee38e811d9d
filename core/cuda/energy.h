#pragma once

#include "core/device/device.h"

namespace lockstep::cuda {

/// As Backend::energy_j.
[[nodiscard]] double energy_j(Device device);

}  // namespace lockstep::cuda
