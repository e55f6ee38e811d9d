// What a run takes of the devices that compute, where these count it.
#pragma once

#include <chrono>

#include "comm/collectives.h"
#include "core/device/device.h"

namespace lockstep::trainer {

class EnergyUse {
 public:
  /// Collective: of ranks that share a device one counts.
  EnergyUse(Device device, comm::Control& control);
  /// Between steps, at least once a minute: counters begin again.
  void look();
  /// Collective. Joules of all devices since it was made; negative where one does not tell.
  [[nodiscard]] double joules(comm::Control& control) const;

 private:
  Device device_;
  bool counts_ = false;
  double first_j_ = 0;
  std::chrono::steady_clock::time_point looked_ = std::chrono::steady_clock::now();
};

}  // namespace lockstep::trainer
