// A rank of `-n N`, whose parent is the wrapper of launch/ranks/wrapper.h.
#pragma once

#include <csignal>

namespace lockstep {

/// Holds the process ID of the wrapper, so that the rank's children are not taken for ranks.
inline constexpr const char* kWrapperVariable = "LOCKSTEP_WRAPPER";
/// From the rank to its wrapper, just before an exit that must end the other ranks too.
inline constexpr int kAbortSignal = SIGURG;

[[nodiscard]] bool is_wrapped_rank();

/// Returns false unless this is a wrapped rank. Otherwise, the job ends when this process exits, with its
/// exit code and without the banners of MPI_Abort.
[[nodiscard]] bool announce_abort();

}  // namespace lockstep
