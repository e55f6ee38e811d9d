#include "trainer/report/goodput.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/system/host_clock.h"
#include "core/system/launcher.h"
#include "core/system/output.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "job/files/run_lock.h"
#include "job/report/json_fields.h"

namespace lockstep::trainer {

static void list_fields(JsonFields& field, LaunchRecord& self) {
  LOCKSTEP_REQUIRED_FIELDS(began_s, seconds, useful_s, first_step, last_step, allocation, relaunch);
  field.check(self.first_step >= 0 && self.last_step >= self.first_step);
}

namespace {

constexpr double kLaunchUpdateEvery_s = 0.1;

/// No number ever gets shorter, so a line can be overwritten.
std::string launch_line(const LaunchRecord& launch) {
  return fmt::format(
             R"({{"began_s":{:.3f},"seconds":{:.3f},"useful_s":{:.3f},"first_step":{},"last_step":{},)"
             R"("allocation":"{}","relaunch":{}}})",
             launch.began_s, launch.seconds, launch.useful_s, launch.first_step, launch.last_step,
             launch.allocation, launch.relaunch) +
         "\n";
}

std::vector<LaunchRecord> read_launches(const std::string& path) {
  std::vector<LaunchRecord> launches;
  for_each_line(path, [&](const TextLine& line, std::size_t /*offset*/) {
    LaunchRecord launch;  // a full disk or a lost node may have torn its line
    if (JsonFields::read(parse_json<JsonFields::Json>(line.text), launch)) launches.push_back(launch);
  });
  return launches;
}

}  // namespace

Goodput goodput_of(const std::vector<LaunchRecord>& launches) {
  Goodput result;
  double useful_s = 0, total_s = 0;
  std::int64_t resumed_at = launches.empty() ? 0 : launches.back().last_step;
  for (std::size_t i = launches.size(); i-- > 0;) {
    const LaunchRecord& launch = launches[i];
    const std::int64_t steps = launch.last_step - launch.first_step;
    // More than `steps` if the last updates of the line were lost with the node of rank 0.
    const std::int64_t kept = std::max<std::int64_t>(0, resumed_at - launch.first_step);
    resumed_at = std::min(resumed_at, launch.first_step);
    const double kept_s =
        launch.useful_s * (steps == 0 ? 1 : static_cast<double>(kept) / static_cast<double>(steps));
    const bool relaunched = i + 1 < launches.size() && launches[i + 1].relaunch &&
                            launches[i + 1].allocation == launch.allocation;
    useful_s += kept_s;
    total_s += std::max({launch.seconds, kept_s, relaunched ? launches[i + 1].began_s - launch.began_s : 0});
    result.lost_steps += std::max<std::int64_t>(0, steps - kept);
    if (i > 0 || launch.first_step > 0) ++result.restarts;
  }
  result.fraction = total_s > 0 ? useful_s / total_s : 0;
  return result;
}

LaunchLog::LaunchLog(const std::string& directory, std::int64_t first_step, double startup_s)
    : began_s_(now_s() - startup_s) {
  const std::string path = directory + "/" + kLaunchesFile;
  launches_ = read_launches(path);
  std::string earlier;
  for (const LaunchRecord& launch : launches_) earlier += launch_line(launch);
  offset_ = std::ssize(earlier);
  // A new file, which rank 0 of an earlier launch cannot have open.
  if (!replace_file(path, earlier)) file_.open(path);
  const auto job = read_slurm_job();
  launches_.push_back({.began_s = unix_time_s() - startup_s,
                       .first_step = first_step,
                       .last_step = first_step,
                       .allocation = job ? fmt::format("{}.{}", job->id, job->restarts) : "",
                       .relaunch = relaunch_count() > 0});
  write();
}

void LaunchLog::add(std::int64_t done, double seconds) {
  LaunchRecord& launch = launches_.back();
  launch.last_step = std::max(launch.last_step, done);
  launch.useful_s += seconds;
  if (now_s() - began_s_ >= launch.seconds + kLaunchUpdateEvery_s) write();
}

Goodput LaunchLog::goodput() {
  write();
  return goodput_of(launches_);
}

void LaunchLog::write() noexcept {
  launches_.back().seconds = now_s() - began_s_;
  file_.clear();
  file_.seekp(offset_) << launch_line(launches_.back()) << std::flush;
}

}  // namespace lockstep::trainer
