// A Slurm job to be checked and submitted, with the training runs in it.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "slurm/job.h"

namespace lockstep::jobs {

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

/// The thread-count setting of the config's device ("device.cpu.threads"); empty when it has none.
[[nodiscard]] std::string threads_key(const Config& config);
/// Whether the device has a thread count that the user did not set.
[[nodiscard]] bool threads_unset(const Config& config);

}  // namespace lockstep::jobs
