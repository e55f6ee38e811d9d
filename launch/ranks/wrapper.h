// The parent process of each rank, under `-n` (supervisor.h) and in a Slurm job (job_rank.h).
#pragma once

#include "launch/ranks/messages.h"

namespace lockstep::launch {

/// Runs the rank, passes signals on to it, and reports its start and end. Returns the exit code for the
/// launcher. The rank is killed if this process or an attached supervisor ends.
[[nodiscard]] int wrap_rank(const RankOrder& order);

}  // namespace lockstep::launch
