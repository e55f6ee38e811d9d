// The code of difference_format.h on a CPU. A message there has room for any code, so there is no spill. The
// functions may touch kCodeSlack bytes after the end of a code.
#pragma once

#include "comm/copies/piece_job.h"

namespace lockstep::comm::copies {

inline constexpr int kCodeSlack = 1024;

/// Writes the job's sketch and sums.
void survey_on_host(const Launch& launch);
/// Writes the message and the length in the job's header, and updates the copy.
void encode_on_host(Job& job);
/// Writes the values and the job's sums, and updates the copy. If that was damaged, only the sums show it.
void decode_on_host(Job& job);

}  // namespace lockstep::comm::copies
