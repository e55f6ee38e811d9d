// Which device a rank computes on: by the config, by what the build and the machine have, and by the rank's
// place on its node.
#pragma once

#include <optional>
#include <string>

#include "comm/transport.h"
#include "core/config/options.h"
#include "core/device/device.h"
#include "core/error.h"

namespace lockstep::trainer {

/// What to do about a GPU that this build cannot use.
[[nodiscard]] std::string missing_gpu_hint();

/// Whether the config leads to a GPU: `device` names it, or is `auto` and a GPU is visible or was allocated
/// by Slurm. For what comes before device_of(); everything after asks the device.
[[nodiscard]] bool wants_gpu(const Config& config);

/// Fault::unfit if the config may use GPUs, and those of this host are broken or fewer than Slurm allocated.
[[nodiscard]] std::optional<Error> gpu_hardware_fault(const Config& config, const std::string& host);

/// The reason and the remedy, if the config may use GPUs and this host has one that the build cannot use.
[[nodiscard]] std::optional<Error> unused_gpu(const Config& config, const std::string& host);

/// The models' backend on the device that the config led to. `lockstep doctor` continues on the CPU if the
/// config's GPU is missing.
[[nodiscard]] std::string backend_on(Device device, const Config& config);

/// The settings of that backend: those of the device named, or, where `auto` found a GPU, of `cuda`.
[[nodiscard]] Options device_settings(const Config& config, Device device);

/// Collective. The device of this rank: the host, or the GPU of its place on the node. Throws Fault::device
/// with the cure, on every rank, when ranks of a node would share a GPU, when there are too few, or when
/// ranks differ in what they compute on. Throws gpu_hardware_fault() on the ranks that have one. Rank 0 warns
/// of an unused_gpu().
[[nodiscard]] Device device_of(const Config& config, comm::World& world);

/// The same for a lone process without peers: a plan, a measurement.
[[nodiscard]] Device lone_device(const Config& config);

}  // namespace lockstep::trainer
