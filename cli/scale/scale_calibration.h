// Measures what the forecast of a study needs besides its step times (tools/forecast/calibration.h).
#pragma once

#include "cli/scale/scale_rounds.h"

namespace lockstep::cli {

/// Takes the measurements that calibration.json in the study's folder lacks, on at most `max_ranks` ranks,
/// and saves it after each one. Launches nothing if `rounds.minutes` is 0. Returns false if interrupted.
[[nodiscard]] bool calibrate(const Rounds& rounds, const trainer::SignalWatch& signals,
                             const scaling::Study& study, int max_ranks);

}  // namespace lockstep::cli
