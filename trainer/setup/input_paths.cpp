#include "trainer/setup/input_paths.h"

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <system_error>
#include <utility>

#include "core/config/config_text.h"
#include "core/config/yaml_text.h"
#include "core/system/path_text.h"
#include "data/io/globs.h"

namespace lockstep::trainer {
namespace {

namespace fs = std::filesystem;

constexpr const char* kWorkingDirectoryLabel = "working directory";

std::map<std::string, SettingType> declared_inputs(const Schema& schema) {
  std::map<std::string, SettingType> types;
  const auto add = [&](const std::string& scope, std::span<const Setting> settings) {
    for (const Setting& setting : settings)
      if (setting.choices == kPath) types[scope + "." + std::string(setting.key)] = setting.type;
  };
  for (const SectionSchema& section : schema.sections) add(section.path, section.settings);
  for (const KindSchema& kind : schema.kinds)
    for (const RowSchema& row : kind.rows) add(kind.kind + "." + std::string(row.name), row.settings);
  types.erase("data.stage_in");  // an output
  return types;
}

bool is_relative_input(const std::string& path) {
  try {
    return fs::path(expand_path(path)).is_relative();
  } catch (const Error&) {  // a variable that only the job sets
    return false;
  }
}

bool input_exists(const std::string& path) {
  try {
    return !data::expand_globs({expand_path(path)}).empty();
  } catch (const Error&) {
    return false;
  }
}

/// If `path` is a glob, wildcard characters in the name of `directory` are escaped.
std::string input_below(const std::string& directory, const std::string& path) {
  const std::string plain = (fs::path(directory) / path).string();
  if (path.find_first_of("*?[") == std::string::npos || input_exists(plain)) return plain;
  std::string escaped;
  for (const char c : directory) {
    if (c == '*' || c == '?' || c == '[' || c == '\\') escaped += '\\';
    escaped += c;
  }
  return (fs::path(escaped) / path).string();
}

}  // namespace

std::vector<InputSetting> input_settings(const Config& config) {
  const std::map<std::string, SettingType> declared = declared_inputs(config.schema());
  std::vector<InputSetting> settings;
  for (const YamlLeaf& leaf : yaml_leaves(config.resolved(), "the config")) {
    const auto found = declared.find(leaf.path);
    if (found == declared.end()) continue;
    InputSetting setting{leaf.path, {}, found->second == SettingType::texts, leaf.path.ends_with(".weights")};
    for (const YamlScalar& item : leaf.value.items)
      if (!item.text.empty()) setting.paths.push_back(item.text);
    if (!setting.paths.empty()) settings.push_back(std::move(setting));
  }
  return settings;
}

std::string working_directory() {
  const char* const logical = std::getenv("PWD");
  std::error_code unknown;
  if (logical != nullptr && *logical == '/' && fs::equivalent(logical, ".", unknown)) return logical;
  return fs::current_path(unknown).string();
}

std::string cache_directory() {
  if (const char* cache = std::getenv("XDG_CACHE_HOME"); cache != nullptr && *cache != '\0')
    return std::string(cache) + "/lockstep";
  const char* home = std::getenv("HOME");
  return home == nullptr ? "" : std::string(home) + "/.cache/lockstep";
}

std::string stored_config_text(const Config& config) {
  return config.resolved() + annotation(kWorkingDirectoryLabel, working_directory());
}

std::vector<std::string> input_directories(const std::string& file, const std::string& text) {
  std::vector<std::string> directories{read_annotation(text, kWorkingDirectoryLabel), working_directory()};
  std::error_code unknown;
  for (fs::path above = fs::absolute(file, unknown).lexically_normal(); above.has_relative_path();) {
    above = above.parent_path();
    directories.push_back(above.string());
  }
  std::erase(directories, "");
  return directories;
}

std::string relocated_input(const std::string& directory, const std::string& path) {
  return is_relative_input(path) ? input_below(directory, path) : path;
}

std::string relocation(const InputSetting& setting, const std::vector<std::string>& directories) {
  if (std::ranges::none_of(setting.paths, is_relative_input)) return "";
  for (const std::string& directory : directories) {
    YamlValue value{setting.list ? YamlForm::list : YamlForm::scalar, {}};
    bool complete = true;
    for (const std::string& path : setting.paths) {
      const bool relative = is_relative_input(path);
      value.items.push_back({relocated_input(directory, path), true});
      complete = complete && (!relative || input_exists(value.items.back().text));
    }
    std::error_code unknown;
    if (complete) return fs::equivalent(directory, ".", unknown) ? "" : setting.key + "=" + to_text(value);
  }
  return "";
}

}  // namespace lockstep::trainer
