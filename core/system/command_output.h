// Runs a subprocess with a timeout and captures its output.
#pragma once

#include <optional>
#include <string>
#include <vector>

namespace lockstep {

struct CommandOutput {
  int exit_code = 0;
  std::string text;  ///< its standard output and error together
};

/// Runs `words[0]`, looked up in PATH, and blocks until it exits. After `patience_s` it is killed together
/// with its children. Returns nothing on a timeout or if it cannot be started. Safe while MPI is active: this
/// process's memory is not copied.
[[nodiscard]] std::optional<CommandOutput> command_output(const std::vector<std::string>& words,
                                                          double patience_s);

}  // namespace lockstep
