// The ranks, cores and GPUs that a job will get, whichever sbatch options or variables request them.
#pragma once

#include "slurm/job.h"

namespace lockstep {

struct Allocation {
  int ranks = 0;           ///< 0: Slurm decides, as for a range of nodes
  int ranks_per_node = 0;  ///< on the fullest node
  int cpus_per_rank = 0;
  int gpus_per_node = 0;  ///< rounded up
  int idle_gpus = 0;      ///< in the whole job, if every rank uses one
};

[[nodiscard]] Allocation allocation_of(const Job& job);

/// For a job that does not set its ranks per node: enough for --ntasks, else one per GPU, else 1.
[[nodiscard]] int default_ranks_per_node(const Job& job);

}  // namespace lockstep
