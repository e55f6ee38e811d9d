// The part of a batch script that prepares the container of a job (launch/container.h).
#pragma once

#include <string>

#include "slurm/job.h"

namespace lockstep::slurm {

/// Lines of a batch script that set `program`, `wrapper` and `container_runtime` for a job's container. They
/// read `run`.
[[nodiscard]] std::string container_lines(const Job& job);

}  // namespace lockstep::slurm
