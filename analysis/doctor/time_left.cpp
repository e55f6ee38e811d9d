#include "analysis/doctor/time_left.h"

#include <spdlog/fmt/fmt.h>

#include <cstdint>
#include <ctime>

#include "core/system/slurm_queue.h"
#include "job/report/run_files.h"

namespace lockstep::doctor {
namespace {

struct Times {
  std::optional<double> left_s, save_s;
};

Times own_times(const std::string& run_directory) {
  const auto job = read_slurm_job();
  if (!job) return {};
  std::optional<std::int64_t> end = job->end;
  if (!end) {
    if (const auto record = query_slurm_job(job->id)) end = record->end;
  }
  if (!end) return {};
  const std::vector<double> saves = trainer::read_save_seconds(run_directory);
  return {static_cast<double>(*end - std::time(nullptr)),
          saves.empty() ? std::nullopt : std::optional(saves.back())};
}

}  // namespace

Finding assess_time(std::optional<double> left_s, std::optional<double> save_s) {
  if (!left_s) return {.value = "no job time limit"};
  const double needed = kStart_s + kSaves * save_s.value_or(kUnknownSave_s);
  Finding found{.value = fmt::format("{:.0f} s left, {}", *left_s,
                                     save_s ? fmt::format("saving a checkpoint takes {:.1f} s", *save_s)
                                            : "checkpoint save time not measured yet"),
                .limit = fmt::format("{:.0f} s for start-up and {:.0f} checkpoints", needed, kSaves)};
  if (*left_s >= needed) return found;
  found.state = State::bad;
  found.cure = "request more time (--time): the job would reach its time limit before making useful progress";
  return found;
}

Finding check_time(Job& job) {
  const bool asks = job.world.rank() == 0;  // one for all: controllers serve thousands of jobs
  const auto times = ask(job, CheckScope::ranks,
                         [=, folder = job.run_directory] { return asks ? own_times(folder) : Times{}; });
  return assess_time(times.front().facts.left_s, times.front().facts.save_s);
}

}  // namespace lockstep::doctor
