// The command line of `lockstep slurm`. Its options mirror the slurm: config section; unknown options are
// passed to sbatch.
#pragma once

#include <cxxopts.hpp>
#include <span>
#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::cli {

/// The name of a setting on the command line: "ranks_per_node" is --ranks-per-node.
[[nodiscard]] std::string slurm_option(const Setting& setting);
[[nodiscard]] cxxopts::Options slurm_usage();

struct SlurmArguments {
  std::vector<std::string> ours;
  std::vector<std::string> sbatch;  ///< one option and its value per entry, in #SBATCH syntax
  std::vector<std::string> script;  ///< what follows `--`: train.py ARGS, or -m MODULE ARGS
};
/// Separates Lockstep's arguments from sbatch's. A non-option argument after an sbatch option is its value.
/// `--` begins a script's command line, unless more options follow it.
[[nodiscard]] SlurmArguments split_slurm_arguments(const std::vector<std::string>& arguments);

}  // namespace lockstep::cli
