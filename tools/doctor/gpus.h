// Whether every rank has a GPU of its own, and whether the GPUs are sound.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

/// Where this rank would compute: on the host, the only GPU that it sees, or the one of its place on the
/// node.
[[nodiscard]] Device own_device(const Job& job);

/// What nvidia-smi says of a GPU.
struct GpuHealth {
  std::string identity;    ///< as Backend::identity names it: "GPU-" and 32 digits
  std::string errors;      ///< "3": memory errors that could not be corrected; empty: none, or not counted
  bool throttled = false;  ///< too hot, or short of power
};
/// The lines of `nvidia-smi --query-gpu=... --format=csv,noheader` with the fields that check_gpus() asks
/// for.
[[nodiscard]] std::vector<GpuHealth> read_gpu_health(std::string_view lines);

/// `identities` by rank, empty for one without a GPU; `health` by node; `share`: the recipe lets ranks share.
[[nodiscard]] Finding judge_gpus(const std::vector<std::string>& identities,
                                 const std::vector<std::vector<GpuHealth>>& health, const Places& places,
                                 bool share = false);

[[nodiscard]] Finding check_gpus(Job& job);

}  // namespace lockstep::doctor
