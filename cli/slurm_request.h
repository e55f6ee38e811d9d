// What `lockstep slurm` will submit. The command line overrides what an existing run has stored (its
// config.yaml and the snapshot of its last submission), and that overrides the config file.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

#include "tools/jobs/checks.h"

namespace lockstep::cli {

/// `sbatch` holds the command-line options for sbatch. Writes nothing. Throws Fault::config.
[[nodiscard]] jobs::SlurmRequest read_request(const cxxopts::ParseResult& words,
                                              const std::vector<std::string>& sbatch);

}  // namespace lockstep::cli
