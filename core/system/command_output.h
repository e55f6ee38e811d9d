// Asks another program a question, and gives up when it does not answer in time.
#pragma once

#include <optional>
#include <string>
#include <vector>

namespace lockstep {

struct CommandOutput {
  int exit_code = 0;
  std::string text;  ///< its standard output and error together
};

/// Runs the program `words[0]`, found as a shell finds it, and blocks until it ends, for `patience_s` at
/// most: then it is killed with all that it started, and nothing is returned; so too when it cannot be run.
/// May be called while MPI is at work: nothing of this process is copied.
[[nodiscard]] std::optional<CommandOutput> command_output(const std::vector<std::string>& words,
                                                          double patience_s);

}  // namespace lockstep
