// The bytes of a launch, from the files of comm/traffic_log.h.
//
// A *burst* is a step that sends much more than the mean, such as the exchange of a rule. If there are any,
// only the whole periods between the first and the last one count.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/run_times.h"

namespace lockstep::scaling {

/// Sets the bytes and the time on the link, from the launch's timed steps. Returns a note if they are unknown
/// for lack of steps, and otherwise an empty text.
[[nodiscard]] std::string add_traffic(const std::string& directory, int ranks, Launch& launch);

/// If a script's own rule sends bursts, makes the step time the mean over whole periods.
void time_own_periods(const std::string& directory, const std::vector<RunEvent>& steps, Launch& launch);

}  // namespace lockstep::scaling
