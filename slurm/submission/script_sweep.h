// A sweep of a PyTorch script: --array 'lr=0.1,0.3' fills {lr} in its arguments, and {run} is the directory
// of each task. Values are data: they are inserted once, and nothing in them is expanded or split.
#pragma once

#include <string>
#include <vector>

#include "slurm/job.h"

namespace lockstep::slurm {

/// Converts `job`, whose arguments, settings, run options and checkpoints hold the placeholders, into a job
/// array with a task for each combination of `keys`, if there are any. Throws Fault::config if a key is not
/// used, or if tasks could share checkpoints.
void add_sweep(const std::vector<std::string>& keys, Job& job);

}  // namespace lockstep::slurm
