// The steps between a checked request and sbatch that `lockstep slurm` and `lockstep scale` share.
#pragma once

#include <string>

#include "slurm/submission/checks.h"

namespace lockstep::slurm {

void print_warning(const std::string& text);

/// Prints the warnings. If `strict`, throws for failures, except for files that a job of --dependency may
/// still write. Otherwise they are warnings too: a script may run on another machine.
void report_findings(const JobFindings& findings, const Job& job, bool strict);

/// For Job::code: the files of the PyTorch models that this process has loaded, even if importing them
/// failed. Empty if there is none. Prints a warning for files that do not fit.
[[nodiscard]] std::string submitted_code();

/// Excludes the nodes that failed a health check, and prints them.
void leave_out_bad_nodes(Job& job);

/// Throws Fault::config for a launcher that cannot start the container.
[[nodiscard]] launch::JobLauncher launcher_of(const SlurmRequest& request);

/// For a file that is about to get a batch script, which may hold private code and arguments. Leaves a
/// terminal or a pipe alone. A failure is a warning.
void hide_from_other_users(int descriptor);

/// Only its owner can read the file. Throws Fault::config if it cannot be written.
void write_script(const std::string& file, const std::string& script);

}  // namespace lockstep::slurm
