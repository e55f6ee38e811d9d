#include "tools/report/script_record.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <set>

#include "core/excerpt.h"
#include "core/system/input_file.h"
#include "trainer/report/json_fields.h"

namespace lockstep::report {

namespace {

std::vector<std::string> logged_warnings(const std::string& directory) {
  constexpr std::string_view kMark = "lockstep: warning: ";  // a progress bar may precede it
  std::set<std::string> warnings;
  std::error_code none;
  for (const auto& entry : std::filesystem::directory_iterator(directory, none)) {
    if (!entry.path().filename().string().starts_with("rank-")) continue;
    std::ifstream log = open_if_regular(entry.path());
    for (std::string line; read_line(log, line);)
      if (const std::size_t at = line.find(kMark); at != std::string::npos)
        warnings.insert(readable(line.substr(at + kMark.size())));
  }
  return {warnings.begin(), warnings.end()};
}

}  // namespace

// Static because argument-dependent lookup does not search anonymous namespaces.
static void list_fields(trainer::JsonFields& field, ScriptRecord& self) {
  LOCKSTEP_FIELDS(command, torch, device, backend, ranks, threads, input_elements, parameter_shapes);
}

std::optional<ScriptRecord> read_script_record(const std::string& directory) {
  auto fields = trainer::read_json_file(directory + "/script.json");
  if (!fields.is_object()) return std::nullopt;
  if (const auto summary = trainer::read_json_file(directory + "/summary.json"); summary.is_object())
    fields.update(summary);
  ScriptRecord record;
  trainer::JsonFields::read(fields, record);
  record.warnings = logged_warnings(directory);
  record.alone = std::ranges::any_of(record.warnings, [](const std::string& warning) {
    return warning.find("ranks trains alone") != std::string::npos;
  });
  return record;
}

}  // namespace lockstep::report
