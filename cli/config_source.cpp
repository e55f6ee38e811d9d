#include "cli/config_source.h"

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "core/config/config_text.h"
#include "core/config/yaml_text.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::cli {
namespace {

/// A command may read its config twice, and again after it restarts under Python. If `file` is an inherited
/// pipe, this replaces it with a file in memory.
void keep_piped_text(const std::string& file, const std::string& text) {
  std::error_code unknown;
  const std::filesystem::path path = file == "/dev/stdin" ? "/dev/fd/0" : file;
  if ((path.parent_path() != "/dev/fd" && path.parent_path() != "/proc/self/fd") ||
      !std::filesystem::is_fifo(path, unknown))
    return;
  const int memory = ::memfd_create("config", 0);
  if (memory < 0) return;
  if (::write(memory, text.data(), text.size()) == std::ssize(text))
    ::dup2(memory, std::stoi(path.filename()));
  ::close(memory);
}

}  // namespace

ConfigSource ConfigSource::recipe(const std::string& file) {
  ConfigSource source;
  source.file_ = file;
  source.text_ = read_config_text(file);
  keep_piped_text(file, source.text_);
  // The comments are the origins, which would otherwise be lines of the Python file.
  if (file.ends_with(".py"))
    source.text_ = "model: {name: torch, torch: {file: " + to_text(YamlScalar{file, true}) +
                   "}} # automatic\noptimizer: {name: adamw} # automatic\nrate: {peak: 0.001} # automatic\n"
                   "batch: {per_rank: 32} # automatic\ntrain: {epochs: 10} # automatic\n";
  return source;
}

ConfigSource ConfigSource::stored(const std::string& file) {
  ConfigSource source = recipe(file);
  source.input_directories_ = trainer::input_directories(file, source.text_);
  return source;
}

void ConfigSource::amend(const std::vector<std::string>& overrides) {
  amendments_.insert(amendments_.end(), overrides.begin(), overrides.end());
}

Config ConfigSource::resolve(const std::vector<std::string>& typed,
                             const std::vector<std::string>& last) const {
  std::vector<std::string> overrides = amendments_;
  overrides.insert(overrides.end(), typed.begin(), typed.end());
  overrides.insert(overrides.end(), last.begin(), last.end());
  // The defaults of a Python file give way to the settings that they would conflict with.
  for (const auto& [key, reset] : {std::pair{"batch.global", "batch.per_rank=0 # automatic"},
                                   {"train.steps", "train.epochs=0 # automatic"}})
    if (file_.ends_with(".py") && sets_key(overrides, key)) overrides.insert(overrides.begin(), reset);
  overrides = trainer::protect_own_data(text_, file_, std::move(overrides));
  const Config config = Config::parse(text_, file_, overrides, trainer::config_schema());
  if (input_directories_.empty()) return config;
  for (const trainer::InputSetting& setting : trainer::input_settings(config)) {
    if (sets_key(typed, setting.key)) continue;
    std::string moved = trainer::relocation(setting, input_directories_);
    if (!moved.empty()) overrides.push_back(std::move(moved));
  }
  return Config::parse(text_, file_, overrides, trainer::config_schema());
}

bool sets_key(const std::vector<std::string>& overrides, const std::string& key) {
  return std::ranges::any_of(overrides, [&](const std::string& assignment) {
    return std::ranges::count(override_leaves(assignment), key, &YamlLeaf::path) > 0;
  });
}

}  // namespace lockstep::cli
