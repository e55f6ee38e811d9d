// The ranks, cores and GPUs that a job will get, whichever sbatch options or variables request them.
#pragma once

#include "slurm/job.h"

namespace lockstep::slurm {

struct Allocation {
  int ranks = 0;           ///< 0: Slurm decides, as for a range of nodes
  int ranks_per_node = 0;  ///< on the fullest node
  int cpus_per_rank = 0;
  int gpus_per_node = 0;  ///< rounded up
  int idle_gpus = 0;      ///< in the whole job, if every rank uses one
};

/// For an elastic job, at its full size and without the spares.
[[nodiscard]] Allocation allocation_of(const Job& job);

/// Returns the node count for a job that does not set one: the fewest nodes that hold its --ntasks or its
/// total of GPUs. Asks Slurm if the answer depends on the size of the nodes.
[[nodiscard]] int default_nodes(const Job& job);

/// Sets `nodes` and `fewer_nodes` from "4" or "2-4". Set `spare_nodes` and `options` first. Throws
/// Fault::config for other text, and for sbatch options that fix the total size of an elastic job. Converts
/// --gpus into GPUs per node, because Slurm may divide a total unequally.
void set_nodes(Job& job, const std::string& range);

/// For a job that does not set its ranks per node: enough for --ntasks, else one per GPU, else 1.
[[nodiscard]] int default_ranks_per_node(const Job& job);

/// Converts --ntasks-per-gpu and --cpus-per-gpu into ranks per node and cores per rank, which sbatch does not
/// accept together with them, and --gpus-per-task into GPUs per node. Needs `ranks_per_node`. Throws
/// Fault::config for an invalid count or a job without GPUs.
void translate_per_gpu_options(Job& job);

/// Returns the CPUs per rank for a GPU job that does not set them: `wanted`, or the site's default for its
/// GPUs if that is more, but at most what a node has. Asks Slurm.
[[nodiscard]] int default_cpus_per_rank(const Job& job, int wanted);

}  // namespace lockstep::slurm
