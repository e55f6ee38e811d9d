// The checks before a Slurm job is submitted. They use this machine and this build, which may differ from the
// job's.
#pragma once

#include "slurm/submission/request.h"

namespace lockstep::doctor {

/// Throws Fault::config for settings that training would reject on any machine.
[[nodiscard]] slurm::JobFindings check_job(const slurm::SlurmRequest& request);

}  // namespace lockstep::doctor
