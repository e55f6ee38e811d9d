// A study as Slurm jobs: one per node count, so that no node idles while a smaller point runs.
//
// The jobs share a name and depend on `singleton`, so Slurm runs them one at a time, whatever became of the
// previous one. Each adds its points to scaling.json under the directory's lock and rewrites the report.
// STUDY/jobs/ranks-N holds the ID of the job for N ranks until that job has completed its work.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "analysis/scaling/launch/rounds.h"
#include "slurm/submission/request.h"

namespace lockstep::scaling {

struct StudyJobs {
  std::vector<int> nodes;  ///< ascending
  int ranks_per_node = 0;
  std::function<slurm::SlurmRequest(int nodes)> request_for;  ///< what `lockstep slurm` would submit
  std::vector<std::string> sbatch;                            ///< the sbatch options on the command line
  std::vector<std::string> arguments;                         ///< of `lockstep scale`, which each job repeats
  bool submit = false, dry_run = false, force = false;
  std::string script_directory;  ///< not empty: the scripts are written there
};

/// Prints the jobs that `planned` still needs and their cost, and submits them if --submit was given. Returns
/// the exit code, or nothing if the study is complete and only its report is to be rewritten.
[[nodiscard]] std::optional<int> submit_study(const StudyJobs& request, const Rounds& rounds,
                                              const SignalWatch& signals, const Study& planned);

/// Called by a job that has measured everything for `rounds.only_ranks`.
void mark_job_complete(const Rounds& rounds);

}  // namespace lockstep::scaling
