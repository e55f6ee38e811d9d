// Options of sbatch as text, in the syntax of an #SBATCH line: "--exclude=n1", "-x n1". sbatch ranks its
// command line above SBATCH_* variables, and those above the #SBATCH lines of a script.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "slurm/job.h"

namespace lockstep {

/// `lines` with one option and its value in each entry.
[[nodiscard]] std::vector<std::string> single_options(const std::vector<std::string>& lines);

/// The long name of an option: "exclude" for "-x n1". Unknown letters are returned as they are.
[[nodiscard]] std::string sbatch_name(const std::string& option);

/// The value of the last of `options` with the long name `name`.
[[nodiscard]] std::optional<std::string> sbatch_value(const std::vector<std::string>& options,
                                                      const std::string& name);

/// The options that the fields of `job` stand for, followed by `job.options`.
[[nodiscard]] std::vector<std::string> requested_options(const Job& job);

/// The requested value of an option, else that of its SBATCH_* variable, else empty.
[[nodiscard]] std::string effective_value(const Job& job, const std::string& name);

/// The requested options as command-line arguments, where no variable overrides them.
[[nodiscard]] std::vector<std::string> sbatch_arguments(const Job& job);

/// The SBATCH_* variables that are set and would override requested options in a plain `sbatch SCRIPT`.
[[nodiscard]] std::vector<std::string> overriding_variables(const Job& job);

/// Whether an option applies to one submission only, like --begin, --dependency and --wait.
[[nodiscard]] bool applies_once(const std::string& option);

/// Whether `option` replaces `earlier`: both request the same thing, like --mem and --mem-per-cpu.
[[nodiscard]] bool replaces(const std::string& option, const std::string& earlier);

/// Whether an option asks for sbatch's own output or exit code: --wait, --parsable, --test-only.
[[nodiscard]] bool wants_sbatch_output(const std::string& option);

/// The name of a job's log, as Slurm writes it where no option says otherwise.
[[nodiscard]] std::string default_log(const Job& job);
/// The log of `job`, which Slurm gave `number`; "*" stands for the number of a task.
[[nodiscard]] std::string log_file(const Job& job, const std::string& number);

}  // namespace lockstep
