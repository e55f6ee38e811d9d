// The files that a config reads: every setting declared as a path, except those that name an output. Relative
// paths start in the working directory, so a stored config records that directory.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

struct InputSetting {
  std::string key;                 ///< "data.files"
  std::vector<std::string> paths;  ///< as written: `~`, variables and globs are not expanded
  bool list = false;
  bool weights = false;  ///< model weights; otherwise data files
};

/// The input settings that name at least one path.
[[nodiscard]] std::vector<InputSetting> input_settings(const Config& config);

/// The working directory as the shell names it: its physical path may differ on compute nodes.
[[nodiscard]] std::string working_directory();

/// Lockstep's directory in the user's cache, which may not exist yet; empty if the user has none.
[[nodiscard]] std::string cache_directory();

/// The text of a run's config.yaml: the resolved config and the working directory.
[[nodiscard]] std::string stored_config_text(const Config& config);

/// Where the relative paths of a config stored in `file` with this `text` may start, best first: the recorded
/// working directory, the current one, then the directories above `file` (for a project that was moved).
[[nodiscard]] std::vector<std::string> input_directories(const std::string& file, const std::string& text);

/// What relocation() makes of one path or glob.
[[nodiscard]] std::string relocated_input(const std::string& directory, const std::string& path);

/// An override that points `setting` at the first of `directories` that holds its files. Empty when that is
/// the current directory, or when none does.
[[nodiscard]] std::string relocation(const InputSetting& setting,
                                     const std::vector<std::string>& directories);

}  // namespace lockstep::trainer
