// A hyperparameter sweep: one run per combination of values, in a directory named after them.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "slurm/job.h"

namespace lockstep::slurm {

/// Converts `text` to a path component that needs no quoting: characters other than letters, digits and
/// `._=+,@-` become `_`.
[[nodiscard]] std::string folder_name(const std::string& text);

enum class SweepValues : std::uint8_t {
  settings,   ///< YAML values, which keep their quotes
  arguments,  ///< a script's arguments: quotes around a whole value are removed, and others are kept
};

/// The tasks of a sweep over `keys`, each "rate.peak=0.1,0.2"; commas inside brackets and quotes belong to a
/// value. The last key changes fastest. Throws Fault::config for a key without values.
[[nodiscard]] std::vector<SweepTask> sweep_tasks(const std::vector<std::string>& keys,
                                                 SweepValues values = SweepValues::settings);

/// Returns the names of the tasks' run directories, also of those that have not started. Empty unless a sweep
/// was submitted to `directory`.
[[nodiscard]] std::vector<std::string> sweep_members(const std::string& directory);

}  // namespace lockstep::slurm
