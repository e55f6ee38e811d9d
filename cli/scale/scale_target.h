// Time to accuracy: trains each point of a study until `train.until` is reached.
#pragma once

#include <vector>

#include "cli/scale/scale_rounds.h"

namespace lockstep::cli {

/// In the directory of a study: one run directory per training.
inline constexpr const char* kTrainingsDirectory = "trainings";

/// Throws Fault::config if a point could be timed but not trained with the config `training`.
void check_trainings(const Rounds& rounds, const Config& training, const scaling::Study& study);

[[nodiscard]] int missing_trainings(const Rounds& rounds, const scaling::Study& study);

/// Prints the cost, then runs the missing trainings of the measured points; an interrupted one resumes from
/// its checkpoint. Divergence is a result, other errors are appended to `failures`. Returns false if
/// interrupted.
[[nodiscard]] bool train_to_target(const Rounds& rounds, const trainer::SignalWatch& signals,
                                   scaling::Study& study, std::vector<Error>& failures);

}  // namespace lockstep::cli
