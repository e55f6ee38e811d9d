// The exit codes that do not stand for a Fault (core/error.h). docs/reference/run-files.md lists all codes.
#pragma once

#include "include/lockstep/status.h"

namespace lockstep {

/// The run stopped early and can be resumed (EX_TEMPFAIL of sysexits.h).
inline constexpr int kStoppedExitCode = LOCKSTEP_STOPPED;
/// The supervisor does not relaunch the ranks, because the run makes no progress.
inline constexpr int kGaveUpExitCode = 78;

}  // namespace lockstep
