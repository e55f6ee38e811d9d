// Apptainer passes no signals on while it is in the foreground of a terminal, because it expects them from
// the terminal. A stop signal from `kill` would be lost.
#pragma once

namespace lockstep::launch {

/// Keeps stop signals working for a container in the foreground of a terminal. Call it before executing the
/// runtime. In that case it forks and returns only in the child. The parent forwards signals to the command
/// in the container, and exits with the child's status.
void relay_signals_from_terminal_job();

}  // namespace lockstep::launch
