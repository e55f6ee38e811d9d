#include "slurm/submission/times.h"

#include <strings.h>

#include <algorithm>
#include <cmath>
#include <filesystem>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/text.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"
#include "slurm/sbatch_options.h"

namespace lockstep::slurm {
namespace {

namespace fs = std::filesystem;

/// For a run that was never measured.
constexpr int kUsualLead_s = 120;
/// For the step that is under way, for ranks that end, and for the launcher.
constexpr int kMargin_s = 60;

Error no_time(const std::string& time) {
  return {Fault::config, "'" + excerpt(time) + "' is not a valid time limit",
          "use MINUTES, HOURS:MINUTES:SECONDS or DAYS-HOURS:MINUTES:SECONDS"};
}

/// The numbers between colons.
std::vector<long> fields(const std::string& text, const std::string& time) {
  std::vector<long> numbers;
  for (const std::string& part : list_items(text, ':')) {
    if (part.empty() || part.size() > 6 || part.find_first_not_of("0123456789") != std::string::npos)
      throw no_time(time);
    numbers.push_back(std::stol(part));
  }
  if (numbers.empty() || numbers.size() > 3 || text.ends_with(':')) throw no_time(time);
  return numbers;
}

/// The run directories that jobs of this name chose themselves: NAME-<number of the job>.
std::vector<fs::path> runs_of(const std::string& name) {
  std::vector<fs::path> runs;
  std::error_code none;
  for (const auto& entry : fs::directory_iterator("runs", none)) {
    const std::string folder = entry.path().filename();
    if (folder.starts_with(name + "-") && folder.size() > name.size() + 1 &&
        folder.find_first_not_of("0123456789", name.size() + 1) == std::string::npos)
      runs.push_back(entry.path());
  }
  return runs;
}

/// The most recently trained run among `folders` and their subdirectories (for sweeps); empty if none.
std::string newest_run(std::vector<fs::path> folders) {
  std::error_code none;
  for (std::size_t i = folders.size(); i-- > 0;)
    for (const auto& entry : fs::directory_iterator(folders[i], none)) folders.push_back(entry.path());
  fs::path last;
  fs::file_time_type newest = fs::file_time_type::min();
  for (const fs::path& run : folders) {
    const fs::file_time_type written = fs::last_write_time(run / trainer::kMetricsFile, none);
    if (none || written < newest) continue;
    newest = written;
    last = run;
  }
  return last.string();
}

}  // namespace

std::optional<long> time_limit_s(const std::string& time) {
  for (const char* none : {"unlimited", "infinite", "-1"})
    if (::strcasecmp(time.c_str(), none) == 0) return std::nullopt;
  const std::size_t dash = time.find('-');
  if (dash != std::string::npos) {  // days-hours[:minutes[:seconds]]
    const std::vector<long> days = fields(time.substr(0, dash), time);
    std::vector<long> rest = fields(time.substr(dash + 1), time);
    rest.resize(3);
    if (days.size() != 1) throw no_time(time);
    return ((days[0] * 24 + rest[0]) * 60 + rest[1]) * 60 + rest[2];
  }
  const std::vector<long> given = fields(time, time);  // minutes[:seconds] or hours:minutes:seconds
  if (given.size() == 3) return (given[0] * 60 + given[1]) * 60 + given[2];
  return given[0] * 60 + (given.size() == 2 ? given[1] : 0);
}

int lead_time_s(double save_s, std::optional<long> limit_s) {
  constexpr double kMost = 65535;  // that sbatch takes
  const double wanted = save_s > 0 ? kMargin_s + 2 * std::ceil(save_s) : kUsualLead_s;
  const double most = limit_s && *limit_s > 0 ? static_cast<double>(*limit_s) / 4 : kMost;
  return static_cast<int>(std::max(1.0, std::min({wanted, most, kMost})));
}

double measured_save_s(const std::string& run_directory) {
  const std::vector<double> saves = trainer::read_save_seconds(run_directory);
  return saves.empty() ? 0 : std::ranges::max(saves);
}

void add_lead_time(Job& job) {
  const std::string time = effective_value(job, "time");
  const std::optional<long> limit_s = time.empty() ? std::nullopt : time_limit_s(time);
  if (job.lead_s > 0) return;
  const std::string run =
      newest_run(job.run_directory.empty() ? runs_of(job.name) : std::vector<fs::path>{job.run_directory});
  job.lead_s = lead_time_s(measured_save_s(run), limit_s);
}

}  // namespace lockstep::slurm
