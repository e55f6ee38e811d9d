#include "trainer/run/time_limit.h"

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <limits>

#include "core/system/host_clock.h"
#include "core/system/slurm_queue.h"
#include "job/files/run_lock.h"
#include "job/usage/usage_record.h"

namespace lockstep::trainer {

namespace {

using Clock = TimeLimit::Clock;

/// When the reserve is reached, two steps are in flight and one more may just have started.
constexpr double kReservedSteps = 3;
/// The last save waits for one that is being written.
constexpr double kSaves = 2;
/// For closing the logs, for ending MPI, and for batch systems that count from before the program started.
constexpr double kReserve_s = 10;
/// An ETA needs at least this many steps, and this fraction of the remaining time.
constexpr std::int64_t kEstimateSteps = 10;
constexpr double kEstimateShare = 0.02;

Clock::duration seconds(double count) {
  return std::chrono::duration_cast<Clock::duration>(std::chrono::duration<double>(count));
}

/// Converts Unix time to the steady clock.
Clock::time_point at_wall_clock(std::int64_t second) {
  const auto left = std::chrono::system_clock::from_time_t(second) - std::chrono::system_clock::now();
  return host_time() + std::chrono::duration_cast<Clock::duration>(left);
}

/// Returns when the command began. A restart under -n counts from the first launch, so that it does not
/// extend the time limit.
Clock::time_point command_start() {
  const char* const command = environment_variable(kCommandVariable);
  return command != nullptr && relaunch_count() > 0 ? at_wall_clock(std::strtoll(command, nullptr, 10))
                                                    : host_time();
}

}  // namespace

double TimeLimit::left_s() const {
  if (end_ == Clock::time_point::max()) return std::numeric_limits<double>::infinity();
  return std::chrono::duration<double>(end_ - host_time()).count();
}

void TimeLimit::plan_for(const Pace& pace) noexcept {
  needed_s_ = kReservedSteps * pace.step_s + kSaves * pace.save_s + kReserve_s;
}

std::string TimeLimit::reached() const {
  const double left = left_s();
  if (left > needed_s_) return {};
  return "the time limit, which expires in " + duration_text(std::max(0.0, left));
}

std::string TimeLimit::shortfall(const Progress& at, std::int64_t steps) {
  if (warned_ || std::isinf(left_s())) return {};
  if (counted_from_ < 0) {
    counted_from_ = at.done;
    began_ = host_time();
  }
  const std::int64_t counted = at.done - counted_from_;
  const double elapsed = std::chrono::duration<double>(host_time() - began_).count();
  if (counted < kEstimateSteps || elapsed < kEstimateShare * left_s()) return {};
  const double wanted = seconds_left(elapsed, counted_from_, at.done, steps), usable = left_s() - needed_s_;
  if (wanted <= usable) return {};
  warned_ = true;
  const auto reachable = static_cast<std::int64_t>(usable / elapsed * static_cast<double>(counted));
  return "training will not finish within the time limit: ETA " + duration_text(wanted) + ", time limit in " +
         duration_text(left_s()) + "; the run will save a checkpoint and stop after about step " +
         std::to_string(at.done + std::max<std::int64_t>(0, reachable)) + " of " + std::to_string(steps);
}

Clock::time_point job_end(const Options& run, const std::optional<SlurmJob>& job) {
  auto end = Clock::time_point::max();
  const std::string limit = run.text("time_limit");
  if (!limit.empty()) end = command_start() + seconds(duration_s(limit, run.where("time_limit")));
  if (!job) return end;
  std::optional<std::int64_t> reported = job->end;
  if (!reported ||
      at_wall_clock(*reported) <= host_time()) {  // a limit may have been raised since the job began
    if (const auto record = query_slurm_job(job->id)) reported = record->end;
  }
  return reported ? std::min(end, at_wall_clock(*reported)) : end;
}

}  // namespace lockstep::trainer
