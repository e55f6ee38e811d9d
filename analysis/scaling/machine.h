// Describes the machines that a study runs on. Each rank records its own host and cores, because the process
// that starts the launches may be on a login node, and launchers may place ranks differently than requested.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/study.h"

namespace lockstep::scaling {

/// A command prefix that writes one record into the existing `directory` and then executes the rank.
[[nodiscard]] std::vector<std::string> placement_recorder(const std::string& directory);

/// The settings device.cuda.share and device.cuda.index. Without sharing, training gives each rank its own
/// GPU.
struct GpuSharing {
  bool allowed = false;
  int index = -1;
};

/// Sets the nodes and placement of `point` from the records in `directory`, unless a rank left none. Each
/// rank computes with `threads` threads; 0: on a GPU. Returns one description per kind of node.
std::vector<std::string> read_placement(const std::string& directory, int threads, Point& point,
                                        GpuSharing sharing = {});

/// In Slurm's notation: "gpu[01-03,07],n5".
[[nodiscard]] std::string host_list(const std::vector<std::string>& hosts);

/// Current CPU use of this host, in cores. Measuring it blocks for a third of a second.
struct CoreUse {
  double busy = 0, idle = 0;
};
[[nodiscard]] CoreUse core_use();

}  // namespace lockstep::scaling
