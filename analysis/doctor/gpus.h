// Checks that every rank has its own GPU and that the GPUs are healthy.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

/// The device this rank would use: the CPU, the only visible GPU, or the GPU of its local rank.
[[nodiscard]] Device own_device(const Job& job);

/// GPU status reported by nvidia-smi.
struct GpuHealth {
  std::string identity;    ///< as Backend::identity names it: "GPU-" and 32 digits
  std::string errors;      ///< uncorrectable ECC errors, e.g. "3"; empty: none, or not counted
  bool throttled = false;  ///< by a thermal or power limit
};
/// Parses `nvidia-smi --query-gpu=... --format=csv,noheader` with the fields that check_gpus() requests.
[[nodiscard]] std::vector<GpuHealth> read_gpu_health(std::string_view lines);

/// `identities` by rank, empty without a GPU; `health` by node; `share`: the config allows sharing GPUs.
[[nodiscard]] Finding assess_gpus(const std::vector<std::string>& identities,
                                  const std::vector<std::vector<GpuHealth>>& health, const Places& places,
                                  bool share = false);

[[nodiscard]] Finding check_gpus(Job& job);

}  // namespace lockstep::doctor
