// A Slurm job with its training runs, and what the checks before its submission have found.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/error.h"
#include "slurm/job.h"

namespace lockstep::slurm {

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
  /// How the code of a script is frozen for the job.
  struct Freezing {
    bool enabled = false;
    std::string python = {};   ///< the job's interpreter; empty: the default
    std::string earlier = {};  ///< the directory whose code the job keeps; empty: it takes the current code
  } freezing = {};
};

/// The thread-count setting of the config's device ("device.cpu.threads"); empty when it has none.
[[nodiscard]] std::string threads_key(const Config& config);
/// Whether the device has a thread count that the user did not set.
[[nodiscard]] bool threads_unset(const Config& config);

/// Each finding appears once, however many members of a sweep share it.
struct JobFindings {
  std::vector<Error> failures;        ///< the job would fail: missing files, a missing device
  std::vector<std::string> warnings;  ///< it would waste resources, or cannot be checked here
  std::vector<std::string> notes;
  std::vector<int> fewer_nodes;  ///< those of the job on which every run keeps its global batch
};

}  // namespace lockstep::slurm
