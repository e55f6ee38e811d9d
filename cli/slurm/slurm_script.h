// The request of `lockstep slurm [OPTIONS] -- train.py ARGS`. Its submission is stored like that of a config,
// so `lockstep slurm --run-dir RUN` repeats it.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

#include "slurm/submission/request.h"

namespace lockstep::cli {

/// Whether `words` name no config, but a run directory to which a script was submitted.
[[nodiscard]] bool resubmits_script(const cxxopts::ParseResult& words);

/// See read_request(). `command` is empty if resubmits_script().
[[nodiscard]] slurm::SlurmRequest read_script_request(const cxxopts::ParseResult& words,
                                                      const std::vector<std::string>& sbatch,
                                                      const std::vector<std::string>& command);

/// For the job of a config. Throws Fault::config if `words` have an option that only a script takes.
void reject_script_options(const cxxopts::ParseResult& words);

}  // namespace lockstep::cli
