// The directory of a study: its lock, the results of earlier invocations, and the work that completes it.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "analysis/scaling/launch/forecast.h"
#include "analysis/scaling/launch/rounds.h"
#include "job/files/run_lock.h"

namespace lockstep::scaling {

/// Creates the directory. Throws Fault::config if it holds anything other than a study.
void open_study_folder(const std::string& folder);
/// Also locks it. Throws Fault::busy if another process is measuring there; if `patient`, only after waiting
/// some minutes for it to end.
[[nodiscard]] std::unique_ptr<trainer::RunLock> claim_study_folder(const std::string& folder, bool patient);

[[nodiscard]] std::optional<Study> stored_study(const std::string& folder);

/// Adds the results of earlier invocations to `study`. Throws Fault::config if they had other settings or
/// another launcher. A stored study without launches is ignored, unless jobs are `queued` for it.
void merge_stored_study(const std::string& folder, bool queued, Study& study);

/// Takes the missing measurements and returns the exit code. The report is written even after a failure or a
/// stop request, and also before calibration and trainings, during which a job may be killed.
[[nodiscard]] int run_study(const Rounds& rounds, const ForecastRequest& forecast, const SignalWatch& signals,
                            Study& study);

}  // namespace lockstep::scaling
