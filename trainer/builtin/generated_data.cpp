#include "trainer/builtin/generated_data.h"

#include <algorithm>
#include <filesystem>
#include <system_error>

#include "comm/collectives.h"
#include "core/config/yaml_text.h"
#include "data/import/tools.h"
#include "data/io/partial_file.h"
#include "job/files/disks.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

/// Returns an empty text if another job has made the file in the meantime.
std::string make_file(const std::string& generator, const std::vector<std::string>& options,
                      const std::string& file) {
  std::error_code error;
  const fs::path folder = fs::path(file).parent_path();
  if (!folder.empty()) fs::create_directories(folder, error);  // writing the file tells what is wrong
  const data::PartialFile partial(file);
  const data::DataTool& tool = data::tool_named(data::generators(), "generator", generator);
  std::vector<std::pair<std::string, std::string>> given{
      {"output", to_text(YamlScalar{partial.temporary_path(), true})}};
  for (const std::string& option : options) {
    const std::size_t equals = option.find('=');
    const std::string key = option.substr(0, equals);
    if (equals == std::string::npos || key == "output" || key == "samples_per_file")
      throw Error(Fault::config, "data.generate_with cannot contain '" + option + "'",
                  "use a mapping such as {task: boxes}; the output is the one file in data.files");
    given.emplace_back(key, option.substr(equals + 1));
  }
  const data::Written written = tool.run(Options::of(tool.settings, given, "data.generate: " + generator));
  // Unlike a rename, a link never replaces a file that another job is already reading.
  fs::create_hard_link(partial.temporary_path(), file, error);
  if (error == std::errc::file_exists) return "";
  if (error) partial.finish();
  std::string text = "generated " + file + " (" + generator;
  for (const auto& [split, rows] : written.splits)
    text += ", " + split + " " + std::to_string(rows) + " " + written.unit;
  return text + ")";
}

/// Without the directory; empty unless `files` has exactly one.
fs::path only_file_name(const YamlValue& files) {
  return files.items.size() == 1 ? fs::path(files.items.front().text).filename() : fs::path();
}

/// Whether only the command line chose the place of `file`, and in a directory that does not exist.
bool moved_to_missing_directory(const Options& settings, const fs::path& file) {
  const auto overridden = [&](const char* key) { return settings.where(key).ends_with("(--set)"); };
  std::error_code unknown;
  return overridden("files") && !overridden("generate") && !overridden("generate_with") &&
         file.has_parent_path() && !fs::is_directory(file.parent_path(), unknown);
}

}  // namespace

std::vector<std::string> protect_own_data(const std::string& yaml, const std::string& origin,
                                          std::vector<std::string> overrides) {
  const std::vector<YamlLeaf> leaves = yaml_leaves(yaml, origin);
  const auto generator = std::ranges::find(leaves, "data.generate", &YamlLeaf::path);
  const auto files = std::ranges::find(leaves, "data.files", &YamlLeaf::path);
  // A config that names no file generates whichever it is given.
  if (generator == leaves.end() || files == leaves.end() || files->value.items.empty()) return overrides;
  if (to_text(generator->value) == "none") return overrides;
  bool replaced = false;
  for (const std::string& assignment : overrides) {
    for (const YamlLeaf& leaf : override_leaves(assignment)) {
      if (leaf.path.starts_with("data.generate")) return overrides;
      if (leaf.path == "data.files") replaced = only_file_name(leaf.value) != only_file_name(files->value);
    }
  }
  if (replaced) overrides.emplace_back("data.generate=none");
  return overrides;
}

std::string file_to_generate(const Config& config) {
  const Options settings = config.section("data");
  if (settings.text("generate") == "none") return "";
  const std::vector<std::string> files = settings.texts("files");
  if (files.size() != 1 || files.front().find_first_of("*?[") != std::string::npos) return "";
  if (moved_to_missing_directory(settings, files.front())) return "";
  std::error_code unknown;
  return fs::exists(files.front(), unknown) ? "" : files.front();
}

std::string generate_missing_data(const Config& config, comm::World& world) {
  const Options settings = config.section("data");
  const std::string generator = settings.text("generate");
  if (generator == "none") return "";
  const std::vector<std::string> files = settings.texts("files");
  if (files.size() != 1) {
    throw Error(Fault::config,
                "data.generate creates one file, but data.files lists " + std::to_string(files.size()),
                "list exactly one file in data.files, or remove data.generate");
  }
  const std::vector<std::string> arguments = settings.texts("generate_with");
  std::string made;
  if (world.rank() == 0 && !file_to_generate(config).empty())
    made = make_file(generator, arguments, files.front());
  if (!made.empty())
    made += ": synthetic data, because the file was missing and " + settings.where("generate") + " is set";
  // The others look for the file only now: a network file system remembers for a while what was missing.
  comm::Control control(host_collectives(config, world));
  control.barrier();
  if (!control.any(!file_to_generate(config).empty())) return made;
  const Disks disks = find_disks(fs::absolute(files.front()).parent_path(), control);
  control.run_on_all([&] {
    if (disks.leads_remote && !file_to_generate(config).empty())
      make_file(generator, arguments, files.front());
  });
  return made;
}

}  // namespace lockstep::trainer
