#include "tools/report/stored_run.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <set>

#include "core/excerpt.h"
#include "core/system/input_file.h"
#include "trainer/files/line_reader.h"
#include "trainer/files/run_file_names.h"
#include "trainer/report/json_fields.h"

namespace lockstep::report {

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
  }
  run.restarts = std::max<std::int64_t>(run.restarts, 0);
  return run;
}

std::vector<std::string> logged_warnings(const std::string& directory) {
  constexpr std::string_view kMark = "lockstep: warning: ";  // a progress bar may precede it
  std::set<std::string> warnings;
  std::error_code none;
  for (const auto& entry : std::filesystem::directory_iterator(directory, none)) {
    if (!entry.path().filename().string().starts_with(trainer::kRankLogPrefix)) continue;
    std::ifstream log = open_if_regular(entry.path());
    for (std::string line; read_line(log, line);)
      if (const std::size_t at = line.find(kMark); at != std::string::npos)
        warnings.insert(readable(line.substr(at + kMark.size())));
  }
  return {warnings.begin(), warnings.end()};
}

}  // namespace lockstep::report
