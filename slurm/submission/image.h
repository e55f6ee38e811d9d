// Checks a job's container before the job is submitted, by starting it once on this machine.
#pragma once

#include "slurm/submission/request.h"

namespace lockstep::slurm {

/// Adds a failure if the image lacks what the job needs, and a warning if it cannot be started here.
void check_image(const SlurmRequest& request, JobFindings& findings);

/// Returns the launcher for the MPI library that the ranks load in the container. Starts the container unless
/// check_image() already has.
[[nodiscard]] launch::JobLauncher launcher_for_image(const SlurmRequest& request);

/// Like launcher_for_image(), but without starting the container. It considers the MPI libraries that are
/// mounted with the wheel of `program`, or else the library of this process.
[[nodiscard]] launch::JobLauncher launcher_for_mounted_mpi(const std::string& program,
                                                           const std::string& launcher,
                                                           const std::string& mpi);

}  // namespace lockstep::slurm
