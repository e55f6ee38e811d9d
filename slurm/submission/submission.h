// The steps between a checked request and sbatch that `lockstep slurm` and `lockstep scale` share.
#pragma once

#include <string>

#include "slurm/submission/request.h"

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

/// Makes the file private to its owner, because a batch script may hold private code and arguments. Does
/// nothing for a terminal or a pipe. A failure is a warning.
void hide_from_other_users(int descriptor);

/// Writes a batch script that only its owner can read. Throws Fault::config if the file cannot be written.
void write_script(const std::string& file, const std::string& script);

}  // namespace lockstep::slurm
