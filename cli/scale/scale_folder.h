// The directory of a study: its lock, the results of earlier invocations, and the report.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "tools/scaling/study.h"
#include "trainer/files/run_lock.h"

namespace lockstep::cli {

/// Creates the directory. Throws Fault::config if it holds anything other than a study.
void open_study_folder(const std::string& folder);
/// Also locks it. Throws Fault::busy if another process is measuring there; if `patient`, only after waiting
/// some minutes for it to end.
[[nodiscard]] std::unique_ptr<trainer::RunLock> claim_study_folder(const std::string& folder, bool patient);

[[nodiscard]] std::optional<scaling::Study> stored_study(const std::string& folder);

/// Adds the results of earlier invocations to `study`. Throws Fault::config if they had other settings or
/// another launcher. A stored study without launches is ignored, unless jobs are `queued` for it.
void take_earlier(const std::string& folder, bool queued, scaling::Study& study);

/// Writes the report, tables and figures, and prints the results.
void publish_report(const scaling::Study& study, const std::string& folder);

}  // namespace lockstep::cli
