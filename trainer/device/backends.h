// What a device offers to the trainer: the small kernels between backward and the next step, and the updates
// of the optimizers. A new device fills in a row in backends.cpp.
#pragma once

#include <memory>

#include "core/device/device.h"
#include "core/tensor/parameters.h"
#include "trainer/device/step_kernels.h"
#include "trainer/device/updater.h"

namespace lockstep::trainer {

struct DeviceKernels {
  DeviceKind kind;
  const StepKernels* step;
  /// The layout must outlive the updater.
  std::unique_ptr<Updater> (*make_updater)(const SlotLayout& layout, Device device,
                                           const RateFactors& factors, const MissedSteps& missed);
};

/// Throws Fault::device with the cure when this build has none.
[[nodiscard]] const DeviceKernels& device_kernels(Device device);

}  // namespace lockstep::trainer
