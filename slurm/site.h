// Queries the local Slurm installation and submits jobs. Queries time out within seconds, because Slurm
// commands block for a minute when the controller is unreachable.
#pragma once

#include <string>
#include <vector>

namespace lockstep::slurm {

/// The subset of `nodes` in this cluster. Clusters may share a home directory, and sbatch rejects unknown
/// node names.
[[nodiscard]] std::vector<std::string> nodes_of_cluster(const std::vector<std::string>& nodes);

/// What the largest GPU node of a partition offers. A field is 0 where Slurm does not say.
struct PartitionShape {
  int gpus = 0;
  int cpus = 0;
  int cpus_per_gpu = 0;  ///< DefCpuPerGPU
};
/// Asks Slurm for the size of the partition's largest GPU node. An empty `partition` is the default
/// partition, and an empty `gpu_type` stands for all types.
[[nodiscard]] PartitionShape inspect_partition(const std::string& partition, const std::string& gpu_type);

/// Submits a batch script with the sbatch arguments `flags` and returns the job ID. Throws Fault::config with
/// sbatch's message if the job is rejected.
[[nodiscard]] std::string submit(const std::string& script, const std::vector<std::string>& flags);

/// Runs sbatch with `flags` such as "--wait", without a timeout, and passes its output and exit code through.
/// Throws Fault::config if sbatch is not found.
[[nodiscard]] int submit_passthrough(const std::string& script, const std::vector<std::string>& flags);

}  // namespace lockstep::slurm
