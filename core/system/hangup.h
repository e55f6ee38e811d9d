// Keeps UCX, which many MPI libraries load, from taking over SIGHUP for its debug mode. Its handler would end
// the effect of nohup and interrupt system calls. Only the file with an executable's main() may include this.
#pragma once

#include <csignal>
#include <cstdlib>

namespace lockstep {
namespace hangup_detail {

inline struct sigaction inherited_action;
inline bool is_recorded;

inline void record_hangup() { is_recorded = ::sigaction(SIGHUP, nullptr, &inherited_action) == 0; }

// The dynamic linker calls this before the constructors of all libraries.
[[gnu::used, gnu::section(".preinit_array")]] static void (*const kRecordHangup)() = record_hangup;

}  // namespace hangup_detail

/// Restores the action for SIGHUP that this process has inherited. A UCX that this process or its children
/// load later leaves the signal alone, unless the user has set UCX_DEBUG_SIGNO.
inline void keep_inherited_hangup() {
  if (hangup_detail::is_recorded) ::sigaction(SIGHUP, &hangup_detail::inherited_action, nullptr);
  ::setenv("UCX_DEBUG_SIGNO", "0", 0);
}

}  // namespace lockstep
