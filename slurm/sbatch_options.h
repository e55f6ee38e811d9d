// sbatch options as text, in #SBATCH syntax: "--exclude=n1", "-x n1". In sbatch, the command line overrides
// SBATCH_* variables, which override the #SBATCH lines of a script.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "slurm/job.h"

namespace lockstep::slurm {

/// Splits `lines` into one option and its value per entry.
[[nodiscard]] std::vector<std::string> single_options(const std::vector<std::string>& lines);

/// The long name of an option: "exclude" for "-x n1". Unknown letters are returned as they are.
[[nodiscard]] std::string sbatch_name(const std::string& option);

/// The value of the last of `options` with the long name `name`.
[[nodiscard]] std::optional<std::string> sbatch_value(const std::vector<std::string>& options,
                                                      const std::string& name);

/// The options derived from the fields of `job`, followed by `job.options`.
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

/// The log filename pattern used unless --output is given.
[[nodiscard]] std::string default_log(const Job& job);
/// The log file of `job`, given its job ID `number`; "*" replaces the array task ID.
[[nodiscard]] std::string log_file(const Job& job, const std::string& number);

}  // namespace lockstep::slurm
