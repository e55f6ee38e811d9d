// A config file, or the stored config of a run, that is read once and resolved with different overrides.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "slurm/submission/request.h"

namespace lockstep::cli {

class ConfigSource {
 public:
  /// A Python file stands for a config that trains it with defaults. Paths are relative to the current
  /// directory. Throws Fault::config for an unreadable file.
  [[nodiscard]] static ConfigSource recipe(const std::string& file);
  /// Relative input paths keep their meaning in any working directory.
  [[nodiscard]] static ConfigSource stored(const std::string& file);

  /// Applies overrides as if the file contained them.
  void amend(const std::vector<std::string>& overrides);
  /// Applies the command-line overrides `typed`, whose paths are relative to the current directory, and then
  /// `last`, whose paths are resolved like those in the file. Throws Fault::config.
  [[nodiscard]] Config resolve(const std::vector<std::string>& typed,
                               const std::vector<std::string>& last = {}) const;
  [[nodiscard]] const std::string& text() const noexcept { return text_; }

 private:
  std::string file_, text_;
  std::vector<std::string> amendments_, input_directories_;
};

/// Whether one of `overrides` sets `key`.
[[nodiscard]] bool sets_key(const std::vector<std::string>& overrides, const std::string& key);

using slurm::threads_key, slurm::threads_unset;

}  // namespace lockstep::cli
