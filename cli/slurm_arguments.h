// The command line of `lockstep slurm`: its options are the settings of the section slurm:, and what it does
// not know belongs to sbatch.
#pragma once

#include <cxxopts.hpp>
#include <span>
#include <string>
#include <vector>

#include "cli/command.h"
#include "core/config/options.h"

namespace lockstep::programs {

/// The keys of the section slurm:.
[[nodiscard]] std::span<const Setting> slurm_settings();
/// The name of a setting on the command line: "ranks_per_node" is --ranks-per-node.
[[nodiscard]] std::string slurm_option(const Setting& setting);
[[nodiscard]] cxxopts::Options slurm_usage();

struct SlurmWords {
  std::vector<std::string> ours;
  std::vector<std::string> sbatch;  ///< one option with its value each, as an #SBATCH line takes it
};
/// Parts the words. One without a dash that follows an option of sbatch is its value.
[[nodiscard]] SlurmWords part_words(const Context& context);

}  // namespace lockstep::programs
