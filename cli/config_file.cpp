#include "cli/config_file.h"

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <regex>

#include "cli/recipe.h"
#include "core/config/config_text.h"
#include "core/system/launcher.h"
#include "core/system/path_text.h"
#include "core/system/usable_cores.h"
#include "job/files/run_file_names.h"
#include "trainer/external/torch_model.h"
#include "trainer/setup/placement.h"

namespace lockstep::cli {

namespace {

/// An option may have further long names, which the help omits.
std::string long_name(const std::vector<std::string>& names) { return names.front(); }

/// Refuses a word that is no option and has no place: forgotten --set, misspelt option.
void refuse_left_over(const cxxopts::Options& options, const std::string& word) {
  if (!word.starts_with('-')) {
    throw Error(
        Fault::config, "'" + word + "' is not a valid argument of `" + options.program() + "`",
        "config keys are set with --set KEY=VALUE; `" + options.program() + " --help` lists the options");
  }
  std::vector<std::string> known;
  for (const std::string& group : options.groups())
    for (const auto& option : options.group_help(group).options) known.push_back("--" + long_name(option.l));
  const std::string name = word.substr(0, word.find('='));
  const std::string meant = nearest(name, known);
  const bool has_keys = std::ranges::find(known, "--set") != known.end();
  const std::string cure = !meant.empty() ? "did you mean " + meant + "? "
                           : has_keys     ? "config keys are set with --set KEY=VALUE; "
                                          : "";
  throw Error(Fault::config, "`" + options.program() + "` has no option '" + name + "'",
              cure + "`" + options.program() + " --help` lists the options");
}

/// cxxopts also prints default and implicit values that are empty.
std::string help_text(const cxxopts::Options& options) {
  static const std::regex kEmptyDefault(R"re(\s*\(default:\s*""\))re");
  static const std::regex kEmptyImplicit(R"re(\(=\)\])re");
  return std::regex_replace(std::regex_replace(options.help(), kEmptyDefault, ""), kEmptyImplicit, "]   ");
}

}  // namespace

std::optional<cxxopts::ParseResult> parse_words(cxxopts::Options options, const Context& context) {
  options.allow_unrecognised_options();  // to name the nearest one
  try {
    cxxopts::ParseResult words = options.parse(context.argc(), context.argv());
    if (words.count("help") == 0) {
      if (!words.unmatched().empty()) refuse_left_over(options, words.unmatched().front());
      return words;
    }
  } catch (const Error&) {
    throw;
  } catch (const std::exception& error) {
    throw Error(Fault::config, error.what(), "`" + options.program() + " --help` lists the options");
  }
  std::printf("%s", help_text(options).c_str());
  return std::nullopt;
}

std::optional<cxxopts::ParseResult> parse_arguments(cxxopts::Options options,
                                                    std::vector<std::string> arguments) {
  std::vector<char*> pointers;
  for (std::string& argument : arguments) pointers.push_back(argument.data());
  return parse_words(std::move(options), Context(static_cast<int>(pointers.size()), pointers.data()));
}

std::optional<TypedOption> find_option(const cxxopts::Options& usage, const std::string& word) {
  const std::string flag = word.substr(0, word.starts_with("--") ? word.find('=') : 2);
  for (const std::string& group : usage.groups())
    for (const auto& option : usage.group_help(group).options)
      if (flag == "--" + long_name(option.l) || (!option.s.empty() && flag == "-" + option.s))
        return TypedOption{long_name(option.l), flag == word && !option.has_implicit};
  return std::nullopt;
}

std::vector<std::string> overrides_of(const cxxopts::ParseResult& words) {
  return words.count("set") > 0 ? words["set"].as<std::vector<std::string>>() : std::vector<std::string>();
}

std::string path_word(const cxxopts::ParseResult& words, const std::string& name) {
  if (words.count(name) == 0 && !words[name].has_default())
    throw Error(Fault::config, "--" + name + " is missing", "--help lists the options");
  return expand_path(words[name].as<std::string>());
}

std::string config_word(const cxxopts::ParseResult& words) {
  if (words.count("config") > 0) return path_word(words, "config");
  if (words.count("resume") > 0 && words.count("run-dir") > 0) {
    const std::filesystem::path own =
        std::filesystem::path(path_word(words, "run-dir")) / trainer::kConfigFile;
    std::error_code unknown;
    if (std::filesystem::exists(own, unknown)) return own.string();
    throw Error(Fault::config, "there is no run in '" + own.parent_path().string() + "' to resume",
                "check --run-dir, or pass a config to start a new run there");
  }
  throw Error(Fault::config, "no config file given",
              "pass a config file, a bundled config such as quickstart, or the config.yaml of a run");
}

ConfigSource config_source(const cxxopts::ParseResult& words) {
  const Recipe recipe = find_recipe(config_word(words));
  if (!recipe.note.empty() && read_launch().rank == 0)
    std::fprintf(stderr, "note: %s\n", recipe.note.c_str());
  std::error_code unknown;
  const bool of_run = words.count("resume") > 0 && words.count("run-dir") > 0 &&
                      std::filesystem::equivalent(
                          recipe.file, path_word(words, "run-dir") + "/" + trainer::kConfigFile, unknown);
  return of_run ? ConfigSource::stored(recipe.file) : ConfigSource::recipe(recipe.file);
}

Config load_config(const ConfigSource& source, std::vector<std::string> overrides) {
  Config config = source.resolve(overrides);
  const int bucket_mib = trainer::workload_of(config)->needs().cpu_bucket_mib;
  if (bucket_mib > 0 && !config.section("exchange").given("bucket_mib") && !trainer::wants_gpu(config)) {
    overrides.push_back("exchange.bucket_mib=" + std::to_string(bucket_mib) + " # " + kAutomaticOrigin);
    config = source.resolve(overrides);
  }
  if (!threads_unset(config)) return config;
  const int threads =
      config.section("train").boolean("reproducible") ? 1 : std::min(reserved_cores(), usable_cores());
  if (threads == config.part("device").integer("threads")) return config;
  overrides.push_back(threads_key(config) + "=" + std::to_string(threads) + " # " + kAutomaticOrigin);
  return source.resolve(overrides);
}

Config load_config(const cxxopts::ParseResult& words, const std::vector<std::string>& more) {
  std::vector<std::string> overrides = overrides_of(words);
  overrides.insert(overrides.end(), more.begin(), more.end());
  return load_config(config_source(words), overrides);
}

}  // namespace lockstep::cli
