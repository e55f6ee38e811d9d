// outcome.json in the run directory records how a run ended, since launchers often report the exit codes of
// ranks they killed. The status is "running" from the start, so a killed run keeps that status.
// .outcome repeats the main fields as KEY=VALUE lines for the batch script.
#pragma once

#include <optional>
#include <string>

#include "trainer/report/run_files.h"
#include "trainer/run/training.h"

namespace lockstep::trainer {

/// Writes both files, and adds the Slurm job and this host. A write error, such as a full disk, is only
/// logged.
void write_outcome_files(const std::string& directory, RunOutcome outcome, RunStatus at);

/// Marks the run as running from the existing checkpoint. This job must hold the lock on `directory`.
/// `launch` distinguishes the ranks of this launch from those of earlier ones that are still alive.
void open_outcome(const std::string& directory, const std::string& launch = "");
/// Called on rank 0 after the run has ended.
void write_outcome(const std::string& directory, const Outcome& outcome, const RunStatus& at);
/// Called from a catch clause on every rank that sees an error. Only the first failure is recorded, as later
/// ones are its consequences. `at` is empty if no step was started; `directory` is empty if none was locked.
/// Returns false if a failure is already recorded; then only a newer checkpoint is added.
bool write_failure(const std::string& directory, const RunStatus& at, const std::string& launch = "",
                   const std::string& lost_host = "") noexcept;

}  // namespace lockstep::trainer
