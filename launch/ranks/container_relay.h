// Apptainer passes no signals on while it is in the foreground of a terminal, because it expects them from
// the terminal. A stop signal from `kill` would be lost.
#pragma once

namespace lockstep::launch {

/// Call before executing a container runtime. In the foreground of a terminal, it returns only in a child
/// process. The parent passes signals on to the command in the container, and exits as the child does.
void relay_signals_from_terminal_job();

}  // namespace lockstep::launch
