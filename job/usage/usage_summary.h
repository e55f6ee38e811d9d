// The lines with which a run ends: what its job has used, and what the next one should request.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "job/usage/usage_record.h"

namespace lockstep::trainer {

/// Pairs of a label and its text, such as "used" and "1.7 of 8 cores, ...".
using UsageLines = std::vector<std::pair<std::string, std::string>>;

struct JobEnd {
  bool is_done = false;     ///< the run is done; otherwise the time that it needs is unknown
  double time_limit_s = 0;  ///< the limit of one start; 0 if there is none, or it is unknown
};

/// Returns the usage lines for `launches`, which belong to one job. The labels are "used", "cost", "energy"
/// if there is a counter, and "request" for a Slurm job.
[[nodiscard]] UsageLines usage_lines(const std::vector<UsageRecord>& launches, const JobEnd& end);

/// Returns usage_lines() for the last job of the run. If that is this process's Slurm job, it asks Slurm for
/// the time limit.
[[nodiscard]] UsageLines final_usage_lines(const std::string& run, JobEnd end);

/// Returns final_usage_lines() as whole lines, for the supervisor of a job that has failed. `job` is its
/// Slurm ID, or empty. There are no lines if the last record belongs to another job.
[[nodiscard]] std::vector<std::string> failed_job_usage(const std::string& run, const std::string& job);

}  // namespace lockstep::trainer
