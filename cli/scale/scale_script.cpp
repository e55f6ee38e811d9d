#include "cli/scale/scale_script.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <nlohmann/json.hpp>
#include <regex>
#include <sstream>

#include "analysis/scaling/launch/script_launch.h"
#include "analysis/scaling/script_study.h"
#include "cli/config_file.h"
#include "cli/loop_rule.h"
#include "cli/scale/scale_arguments.h"
#include "cli/scale/scale_choice.h"
#include "core/config/setting_value.h"
#include "core/excerpt.h"
#include "core/random.h"
#include "job/files/line_reader.h"
#include "launch/script/loop_settings.h"
#include "launch/script/script_command.h"
#include "trainer/metric/target.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;

/// Whether Python code provides the function model() of a net.py.
bool provides_model(const std::string& code) {
  constexpr std::size_t kLongestLine = 200;  // std::regex recurses once per character
  static const std::regex kDefines(R"(^def model\((?!\)))"), kImports(R"(^from \S+ import .*(\bmodel\b|\*))");
  const auto has = [&](const char* text) { return code.contains(text); };
  if (has("init_process_group")) return false;
  const bool runs = has("__main__") || has(".step(") || has(".fit(") || has(".train(");
  std::istringstream lines(code);
  for (std::string line; std::getline(lines, line);) {
    line.resize(std::min(line.size(), kLongestLine));
    if (std::regex_search(line, kDefines) || (!runs && std::regex_search(line, kImports))) return true;
  }
  return false;
}

/// The --set options by purpose. slurm.* describes the jobs.
struct ScriptSettings {
  std::vector<std::string> loop;  ///< the last value of each key, sorted
  std::vector<std::string> until;
  std::int64_t per_rank = 0, global = 0;
};

ScriptSettings script_settings_of(const cxxopts::ParseResult& words) {
  ScriptSettings settings;
  std::map<std::string, std::string> loop;
  for (const std::string& setting : launch::without_presets(default_loop_config(), overrides_of(words))) {
    const std::string key = setting.substr(0, setting.find('='));
    if (key == "batch.per_rank" || key == "batch.global") {
      constexpr std::int64_t kLargestBatch = 100'000'000'000;  // times the ranks, it fits 64 bits
      const auto values = read_integers("[" + setting.substr(std::min(setting.size(), key.size() + 1)) + "]")
                              .value_or(std::vector<std::int64_t>{});
      if (values.size() != 1 || values.front() < 1 || values.front() > kLargestBatch)
        throw Error(Fault::config, "--set " + excerpt(setting) + " is not a valid batch size",
                    "give the number of samples per optimizer step");
      (key == "batch.global" ? settings.global : settings.per_rank) = values.front();
    } else if (key.starts_with("train.until")) {
      settings.until.push_back(setting);
    } else if (!key.starts_with("slurm.")) {
      loop[key] = setting;
    }
  }
  if (settings.per_rank > 0 && settings.global > 0)
    throw Error(Fault::config, "batch.per_rank and batch.global cannot be combined", "set one of them");
  for (const auto& [key, setting] : loop) settings.loop.push_back(setting);
  return settings;
}

/// Without a batch size, the points get relative ones.
scaling::Wanted script_points(const ScaleRequest& request, const ScriptSettings& settings,
                              bool passes_batch) {
  const Config config = launch::with_script_settings(default_loop_config(), settings.loop);
  scaling::Wanted wanted = wanted_sizes(request.words, settings.global > 0);
  wanted.command = request.script;
  plan_choice(request, config, wanted);
  const int smallest = wanted.ranks.front();
  wanted.batch =
      settings.global > 0 ? settings.global : std::max<std::int64_t>(1, settings.per_rank) * smallest;
  if (passes_batch && settings.per_rank + settings.global == 0)
    throw Error(Fault::config, "{batch} and {global_batch} need a batch size",
                "add --set batch.per_rank=N for weak scaling, or --set batch.global=N for strong scaling");
  if (wanted.modes.size() > 1 && !passes_batch)
    throw Error(Fault::config, "--mode both must be able to change the script's batch size",
                "pass it with a placeholder: --set batch.per_rank=32 -- train.py --batch-size {batch}");
  if (wanted.modes.back() == scaling::Mode::weak && wanted.batch % smallest != 0)
    throw Error(Fault::config, fmt::format("batch.global is not a multiple of {} ranks", smallest),
                "for weak scaling, set batch.per_rank");
  for (const auto& swept : wanted.settings)
    for (const std::string& each : scaling::without_arguments(request.script, swept))
      if (const std::string key = each.substr(0, each.find('='));
          !key.contains('.') && key != "preset" && key != "sync")
        throw Error(Fault::config, "--sweep " + excerpt(key) + " is neither a setting nor a placeholder",
                    "to vary an argument, write {" + excerpt(key) + "} in the script's command");
  return wanted;
}

/// As `lockstep run` chooses it for several ranks. One rank would otherwise use all cores, and be no fair
/// reference.
int script_threads() {
  const bool has_gpus = environment_variable("SLURM_GPUS_ON_NODE") != nullptr;
  for (const char* variable : {"OMP_NUM_THREADS", has_gpus ? "" : "SLURM_CPUS_PER_TASK"})
    if (const char* const value = environment_variable(variable))
      return static_cast<int>(std::max(1L, std::strtol(value, nullptr, 10)));
  return 1;
}

}  // namespace

std::string compressor_hash(const Config& config) {
  const std::string name = config.untracked().part("compress", "own").text("class");
  if (name.empty()) return "";
  const fs::path file = fs::absolute(name.substr(0, name.rfind(':'))).lexically_normal();
  std::uint64_t hash = name_hash(trainer::read_small_file(file));
  std::error_code ignored;
  fs::path root = file.parent_path();  // from which the outermost package is imported
  for (fs::path folder = root; folder.has_relative_path(); folder = folder.parent_path())
    if (fs::exists(folder / "__init__.py", ignored)) root = folder.parent_path();
  for (fs::path folder = file.parent_path(); folder != root; folder = folder.parent_path())
    for (const auto& each : fs::directory_iterator(folder, ignored))
      if (each.path().extension() == ".py") hash += name_hash(trainer::read_small_file(each.path()));
  return fmt::format("{:08x}", hash >> 32);
}

bool is_script_command(const std::vector<std::string>& words) {
  if (words.empty()) return false;
  const std::string& first = words.front();
  if (first.starts_with('-')) return first == "-m" || first == "--module";
  if (words.size() > 1) return true;
  const std::string text = trainer::read_small_file(first);  // leaves a piped config unread
  if (first.ends_with(".py")) return !provides_model(text);
  return text.starts_with("#!") && text.find("python") < text.find('\n');
}

void refuse_foreign_options(const ScaleRequest& request) {
  const cxxopts::ParseResult& words = request.words;
  if (request.script.empty()) {
    for (const std::string option : {"python", "cpu-backend"})
      if (words.count(option) > 0)
        throw Error(Fault::config, "--" + option + " applies only to a script",
                    "give the script after `--`; for a config, the interpreter is model.torch.python");
    return;
  }
  if (words.count("config") > 0)
    throw Error(Fault::config,
                "a study cannot have both the config '" + excerpt(words["config"].as<std::string>()) +
                    "' and the script '" + excerpt(request.script.front()) + "'",
                "put the script and all its arguments after `--`");
  if (words.count("ranks-per-node") > 0 && request.jobs.nodes.empty() && words.count("forecast") == 0)
    throw Error(Fault::config, "--ranks-per-node needs node counts", "add them, e.g. --nodes 1,2,4");
}

scaling::Study plan_script_study(const ScaleRequest& request) {
  const cxxopts::ParseResult& words = request.words;
  const launch::ScriptCommand command(request.script);
  if (!request.as_jobs && words.count("container") == 0) command.require_file();
  const ScriptSettings settings = script_settings_of(words);
  const bool batch_is_known = settings.per_rank + settings.global > 0;
  const std::string code = command.is_module() ? "" : trainer::read_small_file(command.words().front());
  const scaling::ScriptStudy script{.command = command.words(),
                                    .settings = settings.loop,
                                    .python = path_word(words, "python"),
                                    .cpu_backend = words["cpu-backend"].as<std::string>(),
                                    .file_hash = fmt::format("{:016x}", name_hash(code)),
                                    .threads = request.as_jobs ? 0 : script_threads(),
                                    .passes_batch = scaling::has_placeholder(command.words(), "batch") ||
                                                    scaling::has_placeholder(command.words(), "global_batch"),
                                    .mode_is_given = batch_is_known || words.count("mode") > 0};
  if (script.cpu_backend != "lockstep" && script.cpu_backend != "gloo")
    throw unknown_name("CPU backend", script.cpu_backend, {"lockstep", "gloo"});
  scaling::Study study = scaling::plan_study(script_points(request, settings, script.passes_batch));
  const Config config = launch::with_script_settings(default_loop_config(), settings.loop);
  for (scaling::Point& point : study.points) {
    point.batch_is_known = batch_is_known;
    const Config own =
        launch::with_script_settings(config, scaling::without_arguments(script.command, point.settings));
    // A mere report must keep the results of a compressor that has been edited since.
    if (words["minutes"].as<double>() > 0) point.compressor_hash = compressor_hash(own);
    const nlohmann::json rule = loop_rule(own, point.ranks, false);
    point.sync = {own.part_name("sync"), own.part_name("compress"),
                  rule.is_null() ? 1 : rule.value("period", 1)};
  }
  study.recipe = command.name();
  study.script = script;
  study.target = trainer::Target(config.with(settings.until)).text();
  describe_choice(words, study);
  return study;
}

void launch_script(const scaling::Study& study, scaling::Rounds& rounds) {
  if (!study.script) return;
  rounds.arguments = {"run"};
  std::vector<std::string>& prefix = rounds.launcher.prefix;
  prefix.insert(prefix.end(), {"env", fmt::format("OMP_NUM_THREADS={}", script_threads())});
  for (const scaling::Point& point : study.points)
    static_cast<void>(scaling::script_arguments(*study.script, rounds, point, rounds.folder));
}

}  // namespace lockstep::cli
