// lockstep data import|generate|info ...
#include <algorithm>
#include <cstdio>
#include <iterator>

#include "cli/command.h"
#include "core/config/setting_value.h"
#include "data/hdf5/output_file.h"
#include "data/import/info.h"
#include "data/import/tools.h"

namespace lockstep::cli {

namespace {

std::string option_of(std::string_view key) {
  std::string option = "--" + std::string(key);
  for (char& c : option) c = c == '_' ? '-' : c;
  return option;
}

void print_data_tools() {
  std::printf("usage: lockstep data import NAME --output FILE.h5 ...    convert files to a dataset\n");
  for (const data::DataTool& tool : data::importers()) {
    std::printf("         %-10s %s\n", std::string(tool.name).c_str(), std::string(tool.summary).c_str());
  }
  std::printf("       lockstep data generate NAME --output FILE.h5 ...  generate a synthetic dataset\n");
  for (const data::DataTool& tool : data::generators()) {
    std::printf("         %-10s %s\n", std::string(tool.name).c_str(), std::string(tool.summary).c_str());
  }
  std::printf("       lockstep data info FILE...                        show the contents of HDF5 files\n");
  std::printf(
      "\nRun `lockstep data import NAME --help` or `lockstep data generate NAME --help` for options.\n");
}

void print_tool(const std::string& verb, const data::DataTool& tool) {
  std::printf("usage: lockstep data %s %s [options]\n%s\n\n", verb.c_str(), std::string(tool.name).c_str(),
              std::string(tool.summary).c_str());
  for (const Setting& setting : tool.settings) {
    const std::string fallback =
        setting.fallback == nullptr
            ? "required"
            : std::string("default ") + (*setting.fallback ? setting.fallback : "none");
    std::string choices = setting.choices.empty() ? "" : std::string(setting.choices) + "; ";
    if (is_list(setting.type)) choices = "one value or a list '[a, b]'; " + choices;
    std::printf("  %-22s %s (%s%s)\n", option_of(setting.key).c_str(), std::string(setting.meaning).c_str(),
                choices.c_str(), fallback.c_str());
  }
}

/// The setting that an option such as "--test-images" means. Throws naming the nearest one.
const Setting& setting_of(const data::DataTool& tool, const std::string& option) {
  std::vector<std::string> known;
  for (const Setting& setting : tool.settings) {
    if (option_of(setting.key) == option) return setting;
    known.push_back(option_of(setting.key));
  }
  const std::string meant = nearest(option, known);
  throw Error(Fault::config, "'" + std::string(tool.name) + "' has no option '" + option + "'",
              meant.empty() ? "--help lists the options" : "did you mean " + meant + "?");
}

/// Refuses to start without what must be given.
void expect_complete(const data::DataTool& tool,
                     const std::vector<std::pair<std::string, std::string>>& given) {
  for (const Setting& setting : tool.settings) {
    const auto is_it = [&](const auto& pair) { return pair.first == setting.key; };
    if (setting.fallback != nullptr || std::ranges::any_of(given, is_it)) continue;
    throw Error(Fault::config, "'" + std::string(tool.name) + "' needs " + option_of(setting.key),
                "add " + option_of(setting.key) + " VALUE; --help describes the options");
  }
}

/// "--key value" and "--key=value" pairs; a boolean may stand alone.
std::vector<std::pair<std::string, std::string>> pairs_of(const data::DataTool& tool,
                                                          const std::vector<std::string>& words) {
  std::vector<std::pair<std::string, std::string>> given;
  for (std::size_t i = 0; i < words.size(); ++i) {
    const std::size_t equals = words[i].find('=');
    const std::string option = words[i].substr(0, equals);
    const Setting& setting = setting_of(tool, option);
    const bool alone = i + 1 == words.size() || words[i + 1].rfind("--", 0) == 0;
    std::string value;
    if (equals != std::string::npos) {
      value = words[i].substr(equals + 1);
    } else if (!alone) {
      value = words[++i];
    } else if (setting.type == SettingType::boolean) {
      value = "true";
    } else {
      throw Error(Fault::config, words[i] + " needs a value",
                  "use " + words[i] + " VALUE; --help describes the options");
    }
    const auto is_it = [&](const auto& pair) { return pair.first == setting.key; };
    if (std::ranges::any_of(given, is_it))
      throw Error(Fault::config, option_of(setting.key) + " is given twice",
                  is_list(setting.type) ? "pass a single list: " + option_of(setting.key) + " '[..., ...]'"
                                        : "remove one of them");
    given.emplace_back(setting.key, value);
  }
  return given;
}

/// Refuses an output that would cost an input or another program's file, before any work.
void check_places(const data::DataTool& tool, const Options& settings) {
  std::vector<std::string> inputs;
  for (const Setting& setting : tool.settings) {
    if (setting.choices != kPath || setting.key == "output") continue;
    if (is_list(setting.type)) {
      std::ranges::move(settings.texts(setting.key), std::back_inserter(inputs));
    } else {
      inputs.push_back(settings.text(setting.key));
    }
  }
  data::protect_inputs(inputs);
  const std::string output = settings.text("output");
  data::check_extension(output, "an HDF5 dataset", data::kHdf5Extensions);
  if (settings.integer("samples_per_file") == 0) data::check_output(output, Fault::data);
}

int use_tool(const std::string& verb, const std::vector<std::string>& words) {
  const bool import = verb == "import";
  if (words.empty()) {
    print_data_tools();
    return static_cast<int>(Fault::config);
  }
  const data::DataTool& tool = data::tool_named(import ? data::importers() : data::generators(),
                                                import ? "importer" : "generator", words[0]);
  const std::vector<std::string> rest(words.begin() + 1, words.end());
  if (!rest.empty() && (rest[0] == "--help" || rest[0] == "-h")) {
    print_tool(verb, tool);
    return 0;
  }
  const auto given = pairs_of(tool, rest);
  expect_complete(tool, given);
  const Options settings = Options::of(tool.settings, given, "lockstep data " + verb + " " + words[0]);
  check_places(tool, settings);
  const data::Written written = tool.run(settings);
  for (const auto& [split, rows] : written.splits)
    std::printf("%-12s %lld %s\n", split.c_str(), static_cast<long long>(rows), written.unit.c_str());
  if (import) std::printf("%s", data::describe_import(written).c_str());
  for (const std::string& note : written.notes) std::printf("note: %s\n", note.c_str());
  for (const std::string& file : written.files) std::printf("wrote %s\n", file.c_str());
  return 0;
}

int run_data(Context& context) {
  const std::vector<std::string> words(context.argv() + 1, context.argv() + context.argc());
  if (words.empty() || words[0] == "--help" || words[0] == "-h") {
    print_data_tools();
    return words.empty() ? static_cast<int>(Fault::config) : 0;
  }
  const std::vector<std::string> rest(words.begin() + 1, words.end());
  if (!rest.empty() && (rest[0] == "--help" || rest[0] == "-h")) {
    print_data_tools();
    return 0;
  }
  if (!context.works_alone()) return 0;
  if (words[0] == "import" || words[0] == "generate") return use_tool(words[0], rest);
  if (words[0] != "info") throw unknown_name("data command", words[0], {"import", "generate", "info"});
  if (rest.empty()) throw Error(Fault::config, "no file given", "run `lockstep data info FILE.h5`");
  for (const std::string& file : rest) {
    const std::string path = expand_path(file);
    std::printf("%s%s", data::describe_file(path).c_str(), data::describe_reading(path).c_str());
  }
  return 0;
}

}  // namespace

const Command kData{"data", "import, generate or inspect HDF5 datasets", run_data};

}  // namespace lockstep::cli
