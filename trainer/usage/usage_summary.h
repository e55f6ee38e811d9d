// The lines with which a run ends: what its job has used, and what the next one should request.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "trainer/usage/usage_record.h"

namespace lockstep::trainer {

/// A label and its text: "used", "1.7 of 8 cores, ...".
using UsageLines = std::vector<std::pair<std::string, std::string>>;

struct JobEnd {
  bool is_done = false;     ///< otherwise the time that the work needs is unknown
  double time_limit_s = 0;  ///< of one start; 0 if there is none, or it is unknown
};

/// `launches` are those of one job. The labels are "used", "cost", "energy" if there is a counter, and
/// "request" for a Slurm job.
[[nodiscard]] UsageLines usage_lines(const std::vector<UsageRecord>& launches, const JobEnd& end);

/// Those of the last job of the run. If that is this process's Slurm job, it asks Slurm for the time limit.
[[nodiscard]] UsageLines final_usage_lines(const std::string& run, JobEnd end);

/// The same as whole lines, for the supervisor of a job that has failed. `job` is its Slurm ID, or empty.
/// There are none if the last record is that of another job.
[[nodiscard]] std::vector<std::string> failed_job_usage(const std::string& run, const std::string& job);

}  // namespace lockstep::trainer
