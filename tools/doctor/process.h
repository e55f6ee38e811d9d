// Whether the processes were started right: as many ranks as asked for, cores of their own, signals heard.
#pragma once

#include <vector>

#include "comm/transport/processors.h"
#include "tools/doctor/check.h"

namespace lockstep::doctor {

/// What this process was started with. Read it before MPI starts.
[[nodiscard]] Signals own_signals();

[[nodiscard]] Finding judge_ranks(const Launch& launch, const Places& places);

/// The cores of a rank.
struct Cores {
  comm::ProcessorSet own = {};     ///< it may run on these
  comm::ProcessorSet usable = {};  ///< it could have been given these
  int threads = 1;                 ///< that compute
};
[[nodiscard]] Finding judge_cores(const std::vector<Answer<Cores>>& cores, const Places& places);

[[nodiscard]] Finding judge_signals(const std::vector<Answer<Signals>>& signals, const Places& places);

[[nodiscard]] Finding check_ranks(Job& job);
[[nodiscard]] Finding check_cores(Job& job);
[[nodiscard]] Finding check_signals(Job& job);

}  // namespace lockstep::doctor
