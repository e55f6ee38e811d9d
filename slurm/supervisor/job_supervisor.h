// The supervisor of a Slurm job: the driver of its JobMachine. The batch script runs it as a coprocess.
#pragma once

#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "slurm/supervisor/batch_shell.h"

namespace lockstep::slurm {

/// The hidden command of `lockstep`. Without arguments it only exits with 0, which shows that it can run.
inline constexpr std::string_view kSupervisorCommand = "job-supervisor";

/// A function that returns the arguments of `lockstep` that run `command` in a rank's wrapper. The arguments
/// contain no white space.
using WrapCommand = std::function<std::vector<std::string>(const std::string& exit_file,
                                                           const std::vector<std::string>& command)>;

/// A function that returns lines on the resources that the job has used in all its starts, or none if the job
/// has left no record in `run`.
using DescribeUsage = std::function<std::vector<std::string>(const std::string& run, const std::string& job)>;

/// Runs one start of the job that `arguments` describe (job_order.h), and ends the batch script.
void supervise_job(const std::vector<std::string>& arguments, BatchShell& shell, const WrapCommand& wrap,
                   const DescribeUsage& describe_usage);

}  // namespace lockstep::slurm
