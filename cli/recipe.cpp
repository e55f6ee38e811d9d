#include "cli/recipe.h"

#include <algorithm>
#include <filesystem>
#include <system_error>

#include "cli/installation.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "job/files/run_file_names.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;

constexpr const char* kBundledConfigs = "share/lockstep/configs";
constexpr const char* kEnding = ".yaml";

bool is_there(const fs::path& path) {
  std::error_code unknown;
  return fs::exists(path, unknown) && !fs::is_directory(path, unknown);
}

}  // namespace

std::vector<std::string> recipe_names() {
  std::vector<std::string> names;
  std::error_code unreadable;
  for (const auto& entry : fs::directory_iterator(find_installed(kBundledConfigs), unreadable))
    if (entry.path().extension() == kEnding) names.push_back(entry.path().stem().string());
  std::ranges::sort(names);
  return names;
}

Recipe find_recipe(const std::string& word) {
  const std::vector<std::string> names = recipe_names();
  const bool known = std::ranges::find(names, word) != names.end();
  for (const std::string& own : {word, word + kEnding}) {
    if (!is_there(own)) continue;
    return {own, known ? "'" + own + "' in the current directory overrides the bundled config '" + word + "'"
                       : ""};
  }
  if (known) return {(find_installed(kBundledConfigs) / (word + kEnding)).string(), ""};
  std::error_code unknown;
  if (is_there(fs::path(word) / trainer::kConfigFile))
    throw Error(Fault::config, "'" + excerpt(word) + "' is a run directory, not a config",
                "pass its config, '" + (fs::path(word) / trainer::kConfigFile).string() + "'");
  const bool is_path = word.find_first_of("./") != std::string::npos || fs::exists(word, unknown);
  if (is_path) return {word, ""};  // reading it tells what is wrong
  throw Error(Fault::config, "there is no config file or bundled config '" + excerpt(word) + "'",
              did_you_mean(word, names));
}

}  // namespace lockstep::cli
