// What `lockstep slurm` will submit. The command line overrides what an existing run has stored (its
// config.yaml and the snapshot of its last submission), and that overrides the config file.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "slurm/job.h"

namespace lockstep::cli {

/// One training run of a job; a sweep has several.
struct RequestedRun {
  Config config;
  std::string directory;  ///< empty: named after the job id
};

struct SlurmRequest {
  Job job;               ///< without cluster-dependent fields; `lead_s` is 0 unless it was set
  std::string launcher;  ///< auto, srun or mpirun
  std::string mpi;       ///< auto, or a plugin of srun
  std::vector<RequestedRun> runs;
  std::vector<std::string> notes;
};

/// `sbatch` holds the command-line options for sbatch. Writes nothing. Throws Fault::config.
[[nodiscard]] SlurmRequest read_request(const cxxopts::ParseResult& words,
                                        const std::vector<std::string>& sbatch);

}  // namespace lockstep::cli
