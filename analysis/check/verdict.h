// `lockstep check` for configs and model files: runs trials and commands in a temporary directory, and
// reports one line per item. Each item runs in a new process, so a crash fails only that item.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/system/signals.h"

namespace lockstep::check {

struct Request {
  std::string program;             ///< the `lockstep` executable
  std::vector<std::string> trial;  ///< the arguments that make it call run_trial(), except the directory
  std::string extension;           ///< of the exported model file, such as ".pt"
  double time_limit_min;
  const Config* config;  ///< of the real run
  int ranks;             ///< of the real run
  bool has_mpirun;
  std::string redirect_library = {};  ///< redirects the files of a Python model; otherwise empty
  std::string replaced_rule = {};     ///< the synchronisation rule, if the trials use bulk instead
};

/// Runs the check and prints its report. Returns the exit code of Report::conclude(). A stop signal ends the
/// current process of the check; the result is then kStoppedExitCode.
[[nodiscard]] int print_verdict(const Request& request, const SignalWatch& signals);

}  // namespace lockstep::check
