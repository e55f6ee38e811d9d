// Freezes the code of a PyTorch script for its job, through python/lockstep/_freeze.py.
#pragma once

#include <string>
#include <vector>

#include "slurm/job.h"

namespace lockstep::slurm {

class CodeFreezer {
 public:
  /// `script` is the path of _freeze.py. It runs under the first of `interpreters` that works here.
  CodeFreezer(std::string script, std::vector<std::string> interpreters);

  /// Returns the frozen code for Job::code. If `earlier` is the directory of a run that has trained, the
  /// result is that run's code. Prints a warning for files that cannot be frozen, and returns an empty string
  /// if none can. Throws Fault::config if the script's own code is too large.
  [[nodiscard]] std::string freeze(const Job& job, const std::string& earlier) const;

  /// Writes the copy of `code` to the directory of a run or sweep. A failure is a warning.
  void keep(const std::string& code, const std::string& directory) const;

 private:
  std::string script_;
  std::vector<std::string> interpreters_;
};

}  // namespace lockstep::slurm
