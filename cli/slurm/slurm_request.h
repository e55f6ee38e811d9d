// What `lockstep slurm` will submit. The command line overrides what an existing run has stored (its
// config.yaml and the snapshot of its last submission), and that overrides the config file.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

#include "slurm/submission/request.h"

namespace lockstep::cli {

/// The parts of a SlurmArguments: `words` is the parsed `ours`. Writes nothing. Throws Fault::config.
///
/// With a `script` (`train.py ARGS` or `-m MODULE ARGS`), `words` has no config and Job::script is set. The
/// request then has one run, whose config has only slurm.* and the settings of `lockstep run`: no device,
/// model or data. check_job(), launcher_of() and batch_script() take such a request like any other.
[[nodiscard]] slurm::SlurmRequest read_request(const cxxopts::ParseResult& words,
                                               const std::vector<std::string>& sbatch,
                                               const std::vector<std::string>& script = {});

}  // namespace lockstep::cli
