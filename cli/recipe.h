// Finds bundled configs by name, so that `lockstep train quickstart` works in any directory. They are located
// relative to the executable (PREFIX/bin/lockstep, PREFIX/share/lockstep/configs), so the prefix is
// relocatable.
#pragma once

#include <string>
#include <vector>

namespace lockstep::cli {

/// Returns the names of the bundled configs, sorted.
[[nodiscard]] std::vector<std::string> recipe_names();

struct Recipe {
  std::string file;
  std::string note;  ///< for the user, if a local file overrides the bundled config of the same name
};

/// Resolves a config argument. A path is used as is; a bare name ("quickstart") means NAME.yaml in the
/// current directory, else the bundled config. Throws Fault::config, suggesting the closest name.
[[nodiscard]] Recipe find_recipe(const std::string& word);

}  // namespace lockstep::cli
