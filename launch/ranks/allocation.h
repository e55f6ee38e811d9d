// The Slurm allocation around this process, as far as starting ranks in it needs.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "core/system/launcher.h"

namespace lockstep::launch {

struct Allocation {
  std::string job;
  std::vector<int> cpus;       ///< that tasks can have, by node
  int cpus_per_task = 0;       ///< 0: the job has not asked for a number
  bool gpus_per_task = false;  ///< the job has tied its GPUs to its tasks
  bool has_gpus = false;
  bool has_spare_cpus = false;    ///< the job has more CPUs than `cpus`, as on whole nodes
  bool has_distribution = false;  ///< the job has chosen how tasks are distributed
  std::string node = {};          ///< on which this process runs; empty on a login node
  int step_tasks = 0;             ///< of the job step in which this process runs; 0 outside steps
};

/// Empty outside a job.
[[nodiscard]] std::optional<Allocation> read_allocation(const Variables& variable = environment_variable);

/// "8(x2),4" is 8, 8, 4.
[[nodiscard]] std::vector<int> counts_by_node(const std::string& text);

/// Returns the GPUs in a list of Slurm's such as "gpu:a100:2(IDX:0-1),gpu:1(IDX:3),nic:1".
[[nodiscard]] int count_gpu_resources(const std::string& resources, const std::string& gpu_type = "");

/// The number of GPUs in each group of nodes that `scontrol --details show job` prints.
[[nodiscard]] std::vector<int> gpus_of_node_groups(const std::string& job_details);

/// Asks Slurm, because no variable has the number on a login node. Throws Fault::config if the nodes differ.
[[nodiscard]] int gpus_per_node(const Allocation& allocation);

}  // namespace lockstep::launch
