#include "trainer/builtin/generated_data.h"

#include <filesystem>
#include <system_error>

#include "comm/collectives.h"
#include "data/import/tools.h"
#include "trainer/setup/config_change.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

std::string make_file(const std::string& generator, const std::vector<std::string>& options,
                      const std::string& file) {
  std::error_code error;
  const fs::path folder = fs::path(file).parent_path();
  if (!folder.empty()) fs::create_directories(folder, error);  // writing the file tells what is wrong
  const data::DataTool& tool = data::tool_named(data::generators(), "generator", generator);
  std::vector<std::pair<std::string, std::string>> given{{"output", quoted(file)}};
  for (const std::string& option : options) {
    const std::size_t equals = option.find('=');
    const std::string key = option.substr(0, equals);
    if (equals == std::string::npos || key == "output" || key == "samples_per_file")
      throw Error(Fault::config, "data.generate_with cannot contain '" + option + "'",
                  "use a mapping such as {task: boxes}; the output is the one file in data.files");
    given.emplace_back(key, option.substr(equals + 1));
  }
  const data::Written written = tool.run(Options::of(tool.settings, given, "data.generate: " + generator));
  std::string text = "generated " + file + " (" + generator;
  for (const auto& [split, rows] : written.splits)
    text += ", " + split + " " + std::to_string(rows) + " " + written.unit;
  return text + ")";
}

}  // namespace

std::string file_to_generate(const Config& config) {
  const Options settings = config.section("data");
  if (settings.text("generate") == "none") return "";
  const std::vector<std::string> files = settings.texts("files");
  if (files.size() != 1 || files.front().find_first_of("*?[") != std::string::npos) return "";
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
  std::string made;
  if (world.rank() == 0 && !file_to_generate(config).empty())
    made = make_file(generator, settings.texts("generate_with"), files.front());
  // The others look for the file only now: a network file system remembers for a while what was missing.
  comm::Control(comm::make_collectives(world.transport(config.section("run").real("deadline_s")),
                                       comm::schedules().create("recursive_doubling", Options())))
      .barrier();
  return made;
}

}  // namespace lockstep::trainer
