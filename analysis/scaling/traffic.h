// The bytes of a launch, from the files of comm/traffic_log.h.
//
// A *burst* is a step that sends much more than the mean, such as the exchange of a rule. If there are any,
// only the whole periods between the first and the last one count. A rule that averages the optimizer's
// state less often than the weights has a *cycle* of several periods. Then one whole cycle counts.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/run_times.h"

namespace lockstep::scaling {

/// The steps of a cycle; 0 if the launch has none.
[[nodiscard]] std::int64_t traffic_cycle(const std::string& directory);

/// Sets the bytes and the time on the link, from the launch's timed steps. Returns why they are unknown, or
/// an empty text.
[[nodiscard]] std::string add_traffic(const std::string& directory, int ranks, Launch& launch);

/// If a script's own rule sends bursts, makes the step time the mean over whole periods.
void time_own_periods(const std::string& directory, const std::vector<RunEvent>& steps, Launch& launch);

}  // namespace lockstep::scaling
