// Quotes user input (file names, accounts, settings) so that a batch script treats it literally.
#pragma once

#include <string>
#include <vector>

namespace lockstep::launch {

/// Quotes `text` as a single bash word on one line. Text without special characters is unchanged.
[[nodiscard]] std::string shell_quote(const std::string& text);

/// Like shell_quote(), but bash expands a leading `~`, `$NAME` and `${NAME}`, and fails if a variable is
/// unset or empty.
[[nodiscard]] std::string shell_path(const std::string& path);

/// Quotes `text` for an `#SBATCH` line, which has its own quoting rules. Throws Fault::config for line
/// breaks, which cannot be represented.
[[nodiscard]] std::string sbatch_quote(const std::string& text);

/// Splits the value of `option` at blanks outside quotes, and removes the quotes. Throws Fault::config for an
/// unclosed quote.
[[nodiscard]] std::vector<std::string> split_at_blanks(const std::string& text, const std::string& option);

}  // namespace lockstep::launch
