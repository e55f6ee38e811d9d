// The slurm: settings of a request, which mean the same for a config and for a script.
#pragma once

#include <cxxopts.hpp>
#include <functional>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "slurm/job.h"

namespace lockstep::cli {

[[nodiscard]] std::vector<std::string> concatenated(std::vector<std::string> first,
                                                    const std::vector<std::string>& second);
[[nodiscard]] std::string yaml_list(const std::vector<std::string>& items);

/// The options of `lockstep slurm` itself, as overrides of the section slurm:.
[[nodiscard]] std::vector<std::string> typed_job_settings(const cxxopts::ParseResult& words);

/// Appends overrides to `typed` that merge the typed sbatch options into slurm.options, and that drop from
/// `job` what any typed option replaces.
void add_sbatch_options(const Options& job, const std::vector<std::string>& sbatch, bool resubmits,
                        std::vector<std::string>& typed);

/// A job in the working directory with the nodes, launcher and container of the section slurm:. `gpu_cores`
/// returns the default number of cores of a rank that has a GPU.
[[nodiscard]] slurm::Job job_with(const Options& options, const std::function<int()>& gpu_cores);

/// The given settings of that section as YAML. The run directory is left out because runs can be moved.
[[nodiscard]] std::string job_settings_text(const Options& job);

/// The options of `job` as the user would type them: sbatch's node count includes the spares.
[[nodiscard]] std::string typed_options_of(slurm::Job job);

}  // namespace lockstep::cli
