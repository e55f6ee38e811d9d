#include "analysis/report/stored_run.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <set>
#include <sstream>

#include "core/excerpt.h"
#include "core/system/input_file.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "job/report/json_fields.h"

namespace lockstep::report {

namespace {

/// Returns the text of the warning in a line of a log, if the line has one.
std::optional<std::string> warning_in(const std::string& line) {
  constexpr std::string_view kMark = "lockstep: warning: ";  // a progress bar may precede it
  const std::size_t at = line.find(kMark);
  if (at == std::string::npos) return std::nullopt;
  return readable(line.substr(at + kMark.size()));
}

/// Returns the warnings in `log` whose next two lines give a place in the script and a hint.
std::vector<ScriptMistake> mistakes_in(const std::string& log) {
  constexpr std::string_view kPlace = "  at ", kHint = "  hint: ";
  std::vector<ScriptMistake> mistakes;
  std::istringstream lines(log);
  for (std::string first, second, third; std::getline(lines, third); first = second, second = third) {
    if (!second.starts_with(kPlace) || !third.starts_with(kHint)) continue;
    if (const auto problem = warning_in(first))
      mistakes.push_back(
          {*problem, readable(second.substr(kPlace.size())), readable(third.substr(kHint.size()))});
  }
  return mistakes;
}

}  // namespace

// Static because argument-dependent lookup does not search anonymous namespaces.
static void list_fields(trainer::JsonFields& field, ScriptRecord& self) {
  LOCKSTEP_FIELDS(command, torch, device, backend, ranks, threads, input_elements, parameter_shapes);
}

bool is_run_directory(const std::string& directory) {
  std::error_code unknown;
  for (const char* file :
       {trainer::kMetricsFile, trainer::kSummaryFile, trainer::kOutcomeFile, trainer::kStartsFile})
    if (std::filesystem::exists(directory + "/" + file, unknown)) return true;
  return false;
}

StoredRun read_stored_run(const std::string& directory) {
  constexpr std::size_t kLaunchLogBytes = std::size_t{4} << 20;
  StoredRun run{.outcome = trainer::read_outcome(directory),
                .summary = trainer::read_summary(directory),
                .status = trainer::read_status(directory).value_or(trainer::LiveStatus()),
                .script = std::nullopt};
  const std::string launches =
      trainer::read_small_file(directory + "/" + trainer::kLaunchesFile, kLaunchLogBytes);
  run.restarts = std::ranges::count(launches, '\n') - 1;
  if (auto fields = trainer::read_json_file(directory + "/" + trainer::kScriptFile); fields.is_object()) {
    if (fields.contains("restarts")) trainer::JsonFields::read(fields.at("restarts"), run.restarts);
    if (const auto summary = trainer::read_json_file(directory + "/" + trainer::kSummaryFile);
        summary.is_object())
      fields.update(summary);
    trainer::JsonFields::read(fields, run.script.emplace());
    const auto status = trainer::read_json_file(directory + "/" + trainer::kStatusFile);
    if (status.contains("earlier_steps"))
      trainer::JsonFields::read(status.at("earlier_steps"), run.earlier_steps);
  }
  run.restarts = std::max<std::int64_t>(run.restarts, 0);
  return run;
}

std::vector<std::string> logged_warnings(const std::string& directory) {
  std::set<std::string> warnings;
  for (const std::filesystem::path& path : directory_entries(directory, trainer::kRankLogPrefix)) {
    std::ifstream log = open_if_regular(path);
    for (std::string line; read_line(log, line);)
      if (const auto warning = warning_in(line)) warnings.insert(*warning);
  }
  return {warnings.begin(), warnings.end()};
}

std::vector<ScriptMistake> logged_mistakes(const std::string& directory) {
  constexpr std::size_t kBytesOfAllLogs = std::size_t{16} << 20;
  const auto logs = directory_entries(directory, trainer::kRankLogPrefix);
  std::vector<ScriptMistake> mistakes;
  std::set<std::string> problems;  // each launch repeats its warnings
  for (const std::filesystem::path& log : logs)
    for (const ScriptMistake& mistake : mistakes_in(file_start(log, kBytesOfAllLogs / logs.size())))
      if (problems.insert(mistake.problem).second) mistakes.push_back(mistake);
  return mistakes;
}

}  // namespace lockstep::report
