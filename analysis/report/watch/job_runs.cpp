#include "analysis/report/watch/job_runs.h"

#include <algorithm>
#include <filesystem>
#include <sstream>
#include <vector>

#include "core/system/input_file.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"

namespace lockstep::report::watch {

namespace {

using Path = std::filesystem::path;

constexpr std::size_t kLogStartBytes = 256 << 10;

/// The batch script prints "job 7 on n1, restart 0: RUN from ...", and the ranks "run directory RUN".
std::vector<std::string> logged_runs(const Path& log) {
  constexpr std::string_view kMark = "run directory ";
  std::vector<std::string> runs;
  std::istringstream text(file_start(log, kLogStartBytes));
  for (std::string line; std::getline(text, line);) {
    if (const std::size_t at = line.find(kMark); at != std::string::npos)
      runs.push_back(line.substr(at + kMark.size()));
    const std::size_t start = line.find(": ", line.find(", restart ")), end = line.rfind(" from ");
    if (end != std::string::npos && start < end - 1) runs.push_back(line.substr(start + 2, end - start - 2));
  }
  return runs;
}

bool belongs_to(const Path& run, const std::string& job) {
  std::error_code unknown;
  return std::filesystem::exists(run / trainer::job_config_name(job), unknown) ||
         trainer::read_outcome(run).job == job;
}

}  // namespace

bool is_job_id(const std::string& word) {
  return !word.empty() && word.find_first_not_of("0123456789_") == std::string::npos &&
         std::ranges::count(word, '_') <= 1 && word.front() != '_' && word.back() != '_';
}

std::string run_of_job(const std::string& job, const SlurmRecord& record) {
  const Path home = record.directory.empty() ? "." : record.directory;
  std::vector<Path> logs{record.log};
  for (const Path& file : directory_entries(home))
    if (file.string().ends_with("-" + job + ".out")) logs.push_back(file);
  std::error_code unknown;
  for (const Path& log : logs)
    for (const std::string& run : logged_runs(log))
      if (std::filesystem::is_directory(home / run, unknown)) return (home / run).lexically_normal();
  for (const Path& run : directory_entries(home / "runs"))
    if (belongs_to(run, record.id.empty() ? job : record.id)) return run.lexically_normal();
  return "";
}

}  // namespace lockstep::report::watch
