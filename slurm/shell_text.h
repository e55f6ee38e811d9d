// Quotes user input (file names, accounts, settings) so that a batch script treats it literally.
#pragma once

#include <string>

namespace lockstep::slurm {

/// Quotes `text` as a single bash word on one line. Text without special characters is unchanged.
[[nodiscard]] std::string shell_quote(const std::string& text);

/// Like shell_quote(), but bash expands a leading `~`, `$NAME` and `${NAME}`, and fails if a variable is
/// unset or empty.
[[nodiscard]] std::string shell_path(const std::string& path);

/// Quotes `text` for an `#SBATCH` line, which has its own quoting rules. Throws Fault::config for line
/// breaks, which cannot be represented.
[[nodiscard]] std::string sbatch_quote(const std::string& text);

}  // namespace lockstep::slurm
