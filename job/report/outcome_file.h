// outcome.json in the run directory records how a run ended, since launchers often report the exit codes of
// ranks they killed. The status is "running" from the start, so a killed run keeps that status.
#pragma once

#include <string>

#include "job/report/run_files.h"

namespace lockstep::trainer {

/// Adds the Slurm job and this host. On a full disk the file is overwritten in place, with shorter messages
/// if necessary. If that fails too, it is removed and a warning is logged.
void write_outcome(const std::string& directory, RunOutcome outcome, RunStatus at);

/// Called before MPI starts, without the lock. Replaces the outcome of a launch that has ended by "running",
/// so that it is not taken for the result of this one.
void mark_starting(const std::string& directory);
enum class MayLock : bool { no, yes };
/// Records the first error of a launch that has not yet locked `directory`, if that is marked as starting.
/// With `may_lock` it is also recorded in a new directory and after a killed launch, which blocks like
/// RunLock::take(). The outcome of a live job is left alone. Does nothing if `directory` is empty.
void write_start_failure(const std::string& directory, const Error& error,
                         MayLock may_lock = MayLock::no) noexcept;

/// Marks the run as running from the existing checkpoint. This job must hold the lock on `directory`.
/// `launch` distinguishes the ranks of this launch from those of earlier ones that are still alive.
void open_outcome(const std::string& directory, const std::string& launch = "");
/// Called from a catch clause on every rank that sees an error. Only the first failure is recorded, as later
/// ones are its consequences. `at` is empty if no step was started; `directory` is empty if none was locked.
/// Returns false if a failure is already recorded; then only a newer checkpoint is added.
bool write_failure(const std::string& directory, const RunStatus& at, const std::string& launch = "",
                   const std::string& lost_host = "") noexcept;

}  // namespace lockstep::trainer
