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

#include <functional>
#include <string>
#include <vector>

#include "launch/ranks/launch_command.h"
#include "launch/ranks/messages.h"

namespace lockstep::launch {

struct LaunchEnd {
  int code = 0;
  bool was_signalled = false;  ///< the supervisor has received a signal that stops or ends the ranks
};

/// A function that returns what is known about a rank that died of SIGKILL, or an empty string.
using ExplainKill = std::function<std::string(const RankReport&)>;

/// Runs `command`, whose first word is the `lockstep` executable, on the ranks of `launch`. Returns their
/// exit code, or dies of SIGINT if they did. Set `handles_stops` if the command has a SignalWatch. Throws
/// Fault::config if the launcher cannot be executed, and Fault::communication if it fails. The process must
/// have no other threads. If `launch` has no launcher, it runs one rank directly.
[[nodiscard]] LaunchEnd supervise(const LaunchCommand& launch, const std::vector<std::string>& command,
                                  bool handles_stops, const ExplainKill& explain = nullptr);

}  // namespace lockstep::launch
