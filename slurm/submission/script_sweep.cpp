#include "slurm/submission/script_sweep.h"

#include <fnmatch.h>

#include <algorithm>
#include <filesystem>
#include <functional>
#include <map>
#include <set>

#include "core/error.h"
#include "core/excerpt.h"
#include "launch/script/script_command.h"
#include "slurm/sweep.h"

namespace lockstep::slurm {
namespace {

constexpr std::string_view kOnRestart = "--on-restart=";
constexpr const char* kOwnDirectoryHint =
    "pass the script an output directory below {run}, the task's run directory; or give --checkpoints a "
    "directory that differs for all tasks, as in 'out/lr{lr}'";

/// Replaces the placeholders in the arguments of one task, and records which were used.
class Placeholders {
 public:
  explicit Placeholders(const SweepTask& task) : values_{{"run", {kRunMark}}} {
    for (const std::string& setting : task.settings) {
      const std::string key = setting.substr(0, setting.find('='));
      const std::string value = setting.substr(key.size() + 1);
      if (key == "checkpoint" || key == "stage" || !values_.emplace(key, value).second)
        throw Error(Fault::config, "--array cannot use the name '" + excerpt(key) + "', which is taken",
                    "choose another name; {run}, {checkpoint} and {stage} have their own meaning");
      if (value.find("{checkpoint}") != std::string::npos || value.find("{stage}") != std::string::npos)
        throw Error(Fault::config, "the value '" + excerpt(value) + "' of --array holds a placeholder",
                    "write {checkpoint} and {stage} in the script's arguments instead");
    }
  }

  /// Returns `text` with its placeholders replaced, after applying `convert` to each value. ${NAME} is left
  /// alone, because it is a Hydra interpolation or a variable.
  std::string fill(const std::string& text, const std::function<std::string(std::string)>& convert = {}) {
    std::string filled;
    for (std::size_t at = 0; at < text.size(); ++at) {
      const std::size_t close = text[at] == '{' ? text.find('}', at) : std::string::npos;
      const bool is_candidate = close != std::string::npos && (at == 0 || text[at - 1] != '$');
      const auto found = is_candidate ? values_.find(text.substr(at + 1, close - at - 1)) : values_.end();
      if (found == values_.end()) {
        filled += text[at];
        continue;
      }
      used_.insert(found->first);
      filled += convert ? convert(found->second) : found->second;
      at = close;
    }
    return filled;
  }

  void require_all_used() const {
    for (const auto& [key, value] : values_)
      if (key != "run" && !used_.contains(key))
        throw Error(Fault::config,
                    "--array varies '" + excerpt(key) + "', but no argument has {" + excerpt(key) + "}",
                    "write it where the value belongs, as in -- train.py --lr '{lr}'");
  }

 private:
  std::map<std::string, std::string> values_;
  std::set<std::string> used_;
};

std::string literal_path(std::string value) {
  if (value.find_first_of("$~*?[") != std::string::npos)
    throw Error(Fault::config, "the value '" + excerpt(value) + "' would be expanded as a part of a path",
                "use {run}, the task's run directory, in --checkpoints and --start-from");
  return value;
}

/// Joins `arguments` into a value of --on-restart that restart_arguments() splits into the same arguments.
std::string restart_text(const std::vector<std::string>& arguments) {
  std::string text;
  for (const std::string& argument : arguments) {
    text += text.empty() ? "'" : " '";
    for (const char c : argument) text += c == '\'' ? std::string(R"('"'"')") : std::string(1, c);
    text += '\'';
  }
  return text;
}

std::string filled_option(const std::string& option, Placeholders& placeholders) {
  if (!option.starts_with(kOnRestart)) return placeholders.fill(option, literal_path);
  std::vector<std::string> arguments = launch::split_restart_text(option.substr(kOnRestart.size()));
  for (std::string& argument : arguments) argument = placeholders.fill(argument);
  static_cast<void>(launch::restart_arguments(restart_text(arguments)));
  return std::string(kOnRestart) + restart_text(arguments);
}

/// Returns whether the checkpoints at `inner` would be found at `outer`.
bool covers(const std::string& outer, const std::string& inner) {
  return inner.starts_with(outer + "/") || inner == outer ||
         ::fnmatch(outer.c_str(), inner.c_str(), FNM_LEADING_DIR | FNM_PATHNAME) == 0;
}

void require_separate_checkpoints(const std::vector<SweepTask>& tasks) {
  std::vector<std::string> places;
  for (const SweepTask& task : tasks) {
    const auto has_run = [](const std::string& word) {
      return word.find(kRunMark) != std::string::npos &&
             word.find("/..", word.find(kRunMark)) == std::string::npos;
    };
    if (task.checkpoints.empty() && std::ranges::none_of(task.script, has_run))
      throw Error(Fault::config, "the tasks of --array would share the script's checkpoints",
                  kOwnDirectoryHint);
    std::string place = task.checkpoints.empty() ? std::string{kRunMark} : task.checkpoints;
    for (std::size_t at = 0; (at = place.find(kRunMark)) != std::string::npos;)
      place.replace(at, 1, "/SWEEP/" + task.folder);
    places.push_back((std::filesystem::absolute(place) / "").lexically_normal().parent_path());
  }
  for (std::size_t outer = 0; outer < places.size(); ++outer)
    for (std::size_t inner = 0; inner < places.size(); ++inner)
      if (outer != inner && covers(places[outer], places[inner]))
        throw Error(Fault::config,
                    "the tasks " + tasks[outer].folder + " and " + tasks[inner].folder +
                        " of --array would share their checkpoints",
                    kOwnDirectoryHint);
}

/// Returns the directory that holds the checkpoints of all tasks, or an empty string if they are in the run
/// directories.
std::string common_directory(const std::string& checkpoints) {
  if (checkpoints.empty() || checkpoints.starts_with("{run}")) return "";
  const std::size_t slash = checkpoints.rfind('/', checkpoints.find_first_of("{*?["));
  return slash == std::string::npos ? "." : checkpoints.substr(0, slash + 1);
}

}  // namespace

void add_sweep(const std::vector<std::string>& keys, Job& job) {
  const auto has_run = [](const std::string& word) {
    return word.find("{run}") == 0 || word.find("={run}") != std::string::npos;
  };
  if (keys.empty() && (has_run(job.checkpoints) || std::ranges::any_of(job.script, has_run)))
    throw Error(Fault::config, "{run} stands for the directory of a task, but there is no --array",
                "choose a directory with --run-dir, and write its path instead");
  if (keys.empty()) return;
  job.sweep = sweep_tasks(keys, SweepValues::arguments);
  for (SweepTask& task : job.sweep) {
    Placeholders placeholders(task);
    task.settings.clear();
    for (const std::string& setting : job.settings) task.settings.push_back(placeholders.fill(setting));
    task.script = job.script;
    const std::size_t first_argument = job.script.front() == "-m" ? 2 : 1;
    for (std::size_t i = first_argument; i < task.script.size(); ++i)
      task.script[i] = placeholders.fill(task.script[i]);
    for (const std::string& option : job.run_options)
      task.run_options.push_back(filled_option(option, placeholders));
    // A copy fills the paths, because a value that appears only in a path does not affect training and must
    // not count as used.
    Placeholders only_for_paths = placeholders;
    task.checkpoints = only_for_paths.fill(job.checkpoints, literal_path);
    placeholders.require_all_used();
  }
  require_separate_checkpoints(job.sweep);
  job.settings.clear();
  job.checkpoints = common_directory(job.checkpoints);
}

}  // namespace lockstep::slurm
