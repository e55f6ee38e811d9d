// What the batch script passes to its supervisor, as KEY=VALUE arguments. A list repeats its key. Slurm's
// variables are among them, because the supervisor may run in a job step, where they have other values.
#pragma once

#include <string>
#include <vector>

namespace lockstep::slurm {

struct JobOrder {
  std::string id;          ///< "1234"
  std::string name;        ///< for scontrol: "1230_4" for a task of a job array
  int restart = 0;         ///< how often the job was requeued
  std::string node_list;   ///< "n[1-4]"
  std::string batch_node;  ///< where the script runs
  int nodes = 0;
  int tasks = 0;  ///< 0: not set
  int tasks_per_node = 0;
  std::vector<int> node_counts;  ///< to train on, descending
  int probe_s = 0;
  std::string run;                   ///< the run directory
  std::string checkpoints;           ///< where a PyTorch script saves; empty for `lockstep train`
  std::vector<std::string> program;  ///< `lockstep`, and any command that runs it
  std::vector<std::string> train;    ///< the arguments of `program` for training
  /// The arguments for `lockstep doctor`; empty if the nodes are not checked.
  std::vector<std::string> check;
};

/// Throws Fault::config for a missing or invalid value.
[[nodiscard]] JobOrder parse_job_order(const std::vector<std::string>& arguments);

}  // namespace lockstep::slurm
