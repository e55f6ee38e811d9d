// Checks the launch: number of ranks, MPI library, core binding and signal delivery.
#pragma once

#include <vector>

#include "analysis/doctor/check.h"
#include "comm/transport/processors.h"

namespace lockstep::doctor {

/// The inherited signal state. Read it before MPI is initialised.
[[nodiscard]] Signals own_signals();

[[nodiscard]] Finding assess_ranks(const Launch& launch, const Places& places);

/// The cores of a rank.
struct Cores {
  comm::ProcessorSet own = {};     ///< its affinity mask
  comm::ProcessorSet usable = {};  ///< cores that it could have been bound to
  int threads = 1;                 ///< compute threads
  int helpers = 0;                 ///< see gpu_helper_threads()
};
/// The busy threads of a GPU rank other than the one that launches kernels: data loading and communication.
[[nodiscard]] int gpu_helper_threads(const Config& config, int ranks);
[[nodiscard]] Finding assess_cores(const std::vector<Answer<Cores>>& cores, const Places& places);

[[nodiscard]] Finding assess_signals(const std::vector<Answer<Signals>>& signals, const Places& places);

[[nodiscard]] Finding check_ranks(Job& job);
[[nodiscard]] Finding check_mpi_library(Job& job);
[[nodiscard]] Finding check_cores(Job& job);
[[nodiscard]] Finding check_signals(Job& job);

}  // namespace lockstep::doctor
