// The part of a batch script that prepares the container of a job (launch/container.h).
#pragma once

#include <string>

#include "slurm/job.h"

namespace lockstep::slurm {

/// Returns the lines of a batch script that set the shell variables `program`, `wrapper` and
/// `container_runtime` for the job's container. The lines read the variable `run`.
[[nodiscard]] std::string container_lines(const Job& job);

}  // namespace lockstep::slurm
