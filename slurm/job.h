// A Slurm training job and the batch script that runs it.
#pragma once

#include <string>
#include <vector>

#include "launch/launcher.h"

namespace lockstep::slurm {

/// The environment variable with the path of the file to which a job has written Job::code
/// (python/lockstep/_base/kept/code.py).
inline constexpr const char* kCodeVariable = "LOCKSTEP_SUBMITTED_CODE";

/// Stands for the task's run directory in the arguments of a SweepTask. A real argument cannot contain this
/// character.
inline constexpr char kRunMark = '\0';

/// One member of a sweep.
struct SweepTask {
  std::string folder;                 ///< run directory, relative to the sweep's directory
  std::vector<std::string> settings;  ///< "rate.peak=0.1"
  /// For a PyTorch script, these fields replace the Job's fields of the same names.
  std::vector<std::string> script = {}, run_options = {};
  std::string checkpoints = {};
};

/// The input of batch_script(). Strings may contain any character that is valid in a file name.
struct Job {
  std::string name;                  ///< names the job, its log and its run directory
  std::string program = "lockstep";  ///< the executable on the compute nodes
  std::string recipe = {};           ///< templates only (no snapshot): config file copied on the first start
  std::string snapshot = {};         ///< the resolved config (YAML), embedded in the script
  std::string folder = {};           ///< working directory; empty: the submission directory
  std::string run_directory = {};    ///< empty: runs/<name>-<job id>
  std::vector<std::string> settings = {};  ///< for --set
  std::vector<SweepTask> sweep = {};       ///< one job array task per entry
  int nodes = 1;                           ///< that train, at most
  std::vector<int> fewer_nodes = {};       ///< smaller node counts that it may train on, descending
  int spare_nodes = 0;
  int ranks_per_node = 1;
  int cpus_per_rank = 1;
  bool divides_cpus = false;  ///< `cpus_per_rank` is only a default, and the ranks get all CPUs of the job
  int gpus_per_node = 0;
  std::string time = {};  ///< time limit in sbatch syntax; empty: the partition's default
  std::string account = {};
  std::string partition = {};
  std::vector<std::string> exclude = {};  ///< nodes
  std::vector<std::string> options = {};  ///< extra sbatch options, one per entry: "--qos=high"
  /// The variables that Slurm would have set for the converted sbatch options, such as "SLURM_GPUS=8". The
  /// ranks get them.
  std::vector<std::string> variables = {};
  std::vector<std::string> srun_options = {};  ///< for the job steps of the ranks, one argument per entry
  int lead_s = 120;                            ///< seconds between the warning signal and the time limit
  launch::JobLauncher launcher = {};
  std::string threads_key = {};            ///< setting that receives the cores per rank; may be empty
  std::vector<std::string> setup = {};     ///< shell commands, run first
  std::string apptainer = {}, pyxis = {};  ///< container image; at most one is set
  std::string container_command = {};      ///< instead of an image: the command prefix of another runtime
  std::string python = {};                 ///< the interpreter in the container; empty: none is needed
  std::vector<std::string> mounts = {};    ///< for the container: PATH or SOURCE:TARGET
  bool doctor = false;                     ///< check the nodes before training
  bool mpi_over_tcp = false;               ///< NCCL carries the gradients, and MPI only control messages
  /// Not empty: the job runs `lockstep scale` with these arguments instead of training, in `run_directory`.
  /// With a `script`, the command is `lockstep scale SETTINGS STUDY -- SCRIPT`, without `run_options`.
  std::vector<std::string> study = {};
  std::string code = {};  ///< the user's files as lines of Base64, embedded together with `snapshot`
  /// Not empty: the job runs this PyTorch script (`train.py ARGS` or `-m MODULE ARGS`) with `lockstep run`.
  /// `snapshot` then only records the submission.
  std::vector<std::string> script = {};
  std::vector<std::string> run_options = {};  ///< of `lockstep run`: "--python=PATH"
  std::string checkpoints = {};               ///< a directory or a pattern; empty: the run directory

  /// Whether the job keeps its allocation when it loses a node.
  [[nodiscard]] bool elastic() const { return spare_nodes > 0 || !fewer_nodes.empty(); }
  [[nodiscard]] bool has_container() const { return !(apptainer + pyxis + container_command).empty(); }
};

/// Generates the script. Throws Fault::config for a value that an #SBATCH line cannot represent.
[[nodiscard]] std::string batch_script(const Job& job);

/// The part of that script which launches, supervises and requeues, for the templates slurm/*.sbatch to
/// evaluate. Users keep copies of those, so the variables that it reads must not change.
[[nodiscard]] std::string template_runtime(const launch::JobLauncher& launcher);

}  // namespace lockstep::slurm
