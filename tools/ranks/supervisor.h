// Makes the ranks of `-n N` behave like one program, whichever launcher starts them.
//
// Launchers kill the ranks on Ctrl-C, replace their exit codes, and put their own pipes between them and the
// terminal. So the process that the user has started stays as the *supervisor*. It runs the launcher in
// another session, and the launcher runs each rank through a *wrapper*, which reports the rank's exit.
//
// A wrapper of mpirun on the supervisor's node *attaches* over a Unix socket: its rank gets the supervisor's
// own standard streams and signals. Other wrappers report on standard error, and get signals through the
// launcher.
#pragma once

#include <string>
#include <vector>

#include "tools/ranks/launch_command.h"

namespace lockstep::ranks {

/// Runs `command`, whose first word is the `lockstep` executable, on the ranks of `launch`. Returns their
/// exit code, or dies of SIGINT if they did. `handles_stops`: the command has a SignalWatch. Throws
/// Fault::config if the launcher cannot be executed, and Fault::communication if it fails. The process must
/// have no other threads.
[[nodiscard]] int supervise(const LaunchCommand& launch, const std::vector<std::string>& command,
                            bool handles_stops);

}  // namespace lockstep::ranks
