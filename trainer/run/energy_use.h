// Measures a run's energy consumption on devices that have an energy counter.
#pragma once

#include <chrono>

#include "comm/collectives.h"
#include "core/device/device.h"

namespace lockstep::trainer {

class EnergyUse {
 public:
  /// Collective. A device shared by several ranks is counted once.
  EnergyUse(Device device, comm::Control& control);
  /// Call between steps, at least once per minute, because the counters wrap around.
  void look();
  /// Collective. Joules used by all devices since construction; negative if any device has no counter.
  [[nodiscard]] double joules(comm::Control& control) const;

 private:
  Device device_;
  bool counts_ = false;
  double first_j_ = 0;
  std::chrono::steady_clock::time_point looked_ = std::chrono::steady_clock::now();
};

}  // namespace lockstep::trainer
