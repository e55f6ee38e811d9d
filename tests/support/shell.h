// Runs the real `lockstep` command in a shell and looks at what came out.
#pragma once

#include <string>

namespace lockstep::cli {

struct Ran {
  int code = -1;       ///< exit code of the shell
  std::string output;  ///< stdout and stderr
};

/// Runs `command` with $L as the lockstep program and $MPI as mpirun with what tests need; at most kHung_s
/// seconds (then code 124). `ranks_of PID` lists the ranks of that mpirun, which Hydra starts through a
/// proxy. `await COMMAND...` repeats a command until it succeeds or the last background job has ended.
[[nodiscard]] Ran shell(const std::string& command);

/// The 16 digits after "parameters " in the closing lines, or empty.
[[nodiscard]] std::string hash_in(const std::string& output);

}  // namespace lockstep::cli
