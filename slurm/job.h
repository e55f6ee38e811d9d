// A training as a job of Slurm, and the batch script that runs it.
#pragma once

#include <optional>
#include <string>
#include <vector>

namespace lockstep {

/// In the directory of a run or sweep: the snapshot of its last job. Hidden, so that SWEEP/* lists only runs.
inline constexpr const char* kSubmissionFile = ".submission.yaml";

/// One member of a sweep.
struct SweepTask {
  std::string folder;                 ///< its run folder, below that of the sweep
  std::vector<std::string> settings;  ///< "rate.peak=0.1"
};

/// What a batch script is written from. Texts may hold anything that a file name may.
struct Job {
  std::string name;                  ///< of the job, its log and its run folder
  std::string program = "lockstep";  ///< as the nodes find it
  std::string recipe = {};    ///< for templates, which have no snapshot: the file that the first start copies
  std::string snapshot = {};  ///< the resolved recipe (YAML), which the script contains
  std::string folder = {};    ///< that relative paths begin in; empty: where sbatch is typed
  std::string run_directory = {};          ///< empty: runs/<name>-<job id>
  std::vector<std::string> settings = {};  ///< for --set
  std::vector<SweepTask> sweep = {};       ///< one task of a job array each
  int nodes = 1;
  int ranks_per_node = 1;
  int cpus_per_rank = 1;
  int gpus_per_node = 0;
  std::string time = {};  ///< as sbatch takes it; empty: the partition's
  std::string account = {};
  std::string partition = {};
  std::vector<std::string> exclude = {};  ///< nodes
  std::vector<std::string> options = {};  ///< further words for sbatch, one option each: "--qos=high"
  int lead_s = 120;                       ///< the warning comes so many seconds before the time limit
  bool mpirun = false;                    ///< starts the ranks in the place of srun
  std::string threads_key = {};           ///< the setting that gives a rank its cores; empty: none does
};

/// The whole script. Throws Fault::config for a text that Slurm cannot take.
[[nodiscard]] std::string batch_script(const Job& job);

/// Seconds of a time limit as sbatch takes it ("30", "1:00:00", "2-12"); none for UNLIMITED. Throws
/// Fault::config for anything else.
[[nodiscard]] std::optional<long> time_limit_s(const std::string& time);

/// How long before the time limit a run must be told, so that its model is saved. `save_s`: what saving took
/// before; 0: nobody knows. `limit_s`: a short job keeps three quarters of its time to train.
[[nodiscard]] int lead_time_s(double save_s, std::optional<long> limit_s);

/// The longest time, in seconds, that a run in `run_directory` took to save its model; 0: it does not say.
[[nodiscard]] double measured_save_s(const std::string& run_directory);

}  // namespace lockstep
