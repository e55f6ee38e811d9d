// Ready recipes by name: `lockstep train quickstart` works in any folder. They lie beside the program
// (PREFIX/bin/lockstep, PREFIX/share/lockstep/configs), so that a prefix may be moved.
#pragma once

#include <string>
#include <vector>

namespace lockstep::programs {

/// The names of the recipes that came with this program, sorted.
[[nodiscard]] std::vector<std::string> recipe_names();

struct Recipe {
  std::string file;
  std::string note;  ///< what to say when a file took the place of the recipe of that name
};

/// The file that a word means: the path itself; for a mere name ("quickstart") NAME.yaml of the current
/// folder or the recipe that came with the program. Throws Fault::config listing the nearest name.
[[nodiscard]] Recipe find_recipe(const std::string& word);

}  // namespace lockstep::programs
