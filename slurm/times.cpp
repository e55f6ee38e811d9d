// How long a job may take, and how much of that saving the model needs.
#include <strings.h>

#include <algorithm>
#include <cmath>
#include <fstream>
#include <limits>
#include <sstream>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "slurm/job.h"

namespace lockstep {
namespace {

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
  std::istringstream parts(text);
  for (std::string part; std::getline(parts, part, ':');) {
    if (part.empty() || part.size() > 6 || part.find_first_not_of("0123456789") != std::string::npos)
      throw no_time(time);
    numbers.push_back(std::stol(part));
  }
  if (numbers.empty() || numbers.size() > 3 || text.ends_with(':')) throw no_time(time);
  return numbers;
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
  std::ifstream log(run_directory + "/metrics.jsonl");
  double longest = 0;
  for (std::string line; std::getline(log, line);) {
    if (line.find("\"checkpoint\"") == std::string::npos) continue;
    const auto event = parse_json(line);
    if (!event.is_object() || event.value("event", nlohmann::json()) != "checkpoint") continue;
    const auto seconds = event.value("seconds", nlohmann::json());
    if (seconds.is_number()) longest = std::max(longest, seconds.get<double>());
  }
  return longest;
}

}  // namespace lockstep
