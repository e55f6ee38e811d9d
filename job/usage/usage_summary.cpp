#include "job/usage/usage_summary.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <cstdlib>

#include "core/device/memory.h"
#include "core/system/launcher.h"
#include "core/system/slurm_queue.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

namespace {

/// The advice exceeds the measured use by this factor, to allow for variation between runs and for peaks
/// between samples.
constexpr double kRequestMargin = 1.25;
/// Slurm may signal a job three minutes before its limit, and the job needs time to start.
constexpr double kRequestExtra_s = 300;

struct JobTotals {
  double seconds = 0, cpu_s = 0, core_s = 0, gpu_s = 0, gpu_j = 0, cpu_j = 0;
  double busy_cores_per_rank = 0;  ///< in the longest launch that has measured it; 0 if none has
  std::int64_t peak_bytes = 0;
  std::size_t starts = 0;
  bool ran_out = false;  ///< a launch ran out of memory
};

JobTotals job_totals(const std::vector<UsageRecord>& launches) {
  JobTotals totals;
  double longest_s = -1;
  for (std::size_t i = 0; i < launches.size(); ++i) {
    const UsageRecord& launch = launches[i];
    // The time between two launches counts, because the job keeps its nodes then. The time in the queue
    // between two starts does not.
    const bool continues = i + 1 < launches.size() && launches[i + 1].start == launch.start;
    const double seconds = std::max(launch.seconds, continues ? launches[i + 1].began_s - launch.began_s : 0);
    totals.starts += continues ? 0 : 1;
    totals.seconds += seconds;
    totals.core_s += seconds * launch.cores;
    totals.gpu_s += seconds * launch.gpus;
    totals.cpu_s += launch.cpu_s;
    totals.gpu_j += std::fmax(launch.gpu_energy_j, 0);
    totals.cpu_j += std::fmax(launch.cpu_energy_j, 0);
    totals.peak_bytes = std::max(totals.peak_bytes, launch.peak_bytes);
    if (launch.ran_out_of_memory()) {
      totals.ran_out = true;
      totals.peak_bytes = std::max(totals.peak_bytes, launch.job.empty() ? 0 : launch.available_bytes);
    }
    if (launch.busy_cores > 0 && launch.seconds > longest_s) {
      longest_s = launch.seconds;
      totals.busy_cores_per_rank = launch.busy_cores / std::max(1, launch.ranks);
    }
  }
  return totals;
}

/// Formats `value` with three significant digits, and never with an exponent.
std::string usage_amount(double value) {
  const int decimals = value > 0 ? std::clamp(2 - static_cast<int>(std::floor(std::log10(value))), 0, 5) : 0;
  return fmt::format("{:.{}f}", value, decimals);
}

std::string used_text(const JobTotals& totals, const UsageRecord& last, std::size_t launches,
                      double limit_s) {
  const auto size = [](std::int64_t bytes) { return bytes_text(static_cast<std::size_t>(bytes)); };
  std::string text = fmt::format("{:.1f} of {} cores, {} of {} of memory{}, {}",
                                 totals.cpu_s / std::max(totals.seconds, 1e-3), last.cores,
                                 size(totals.peak_bytes), size(last.available_bytes),
                                 last.nodes > 1 ? " per node" : "", duration_text(totals.seconds));
  if (limit_s > 0) text += " of " + duration_text(limit_s * static_cast<double>(totals.starts));
  if (totals.starts > 1) return text + fmt::format(" in {} starts", totals.starts);
  return launches > 1 ? text + fmt::format(" in {} launches", launches) : text;
}

std::string job_energy_text(const JobTotals& totals) {
  const auto watt_hours = [](double joules) {
    return joules < 3.6e6 ? usage_amount(joules / 3600) + " Wh" : usage_amount(joules / 3.6e6) + " kWh";
  };
  std::string text = totals.gpu_j > 0 ? watt_hours(totals.gpu_j) + " for the GPUs" : "";
  if (totals.cpu_j > 0)
    text += (text.empty() ? "" : ", ") + watt_hours(totals.cpu_j) + " for all CPUs and DRAM of the nodes";
  return text;
}

/// Returns the advice for --cpus-per-task, which never exceeds what the job had.
double cores_to_request(const JobTotals& totals, const UsageRecord& last, bool is_done) {
  const int ranks = std::max(1, last.ranks);
  const double has_cores = std::max(1, last.cores / ranks);
  double busy = totals.busy_cores_per_rank;
  // Training of less than a second is not measured separately. If the run is done, its mean applies.
  if (busy <= 0 && is_done && totals.seconds > 0) busy = totals.cpu_s / totals.seconds / ranks;
  return busy > 0 ? std::min(std::ceil(kRequestMargin * busy), has_cores) : has_cores;
}

std::string request_text(const JobTotals& totals, const UsageRecord& last, bool is_done) {
  constexpr double kMiB = 1 << 20, kSmallStep_mib = 256, kSmall_mib = 4096;
  // After a kill, the advice is twice the peak, because the memory that the job needed is unknown.
  const double mib = (totals.ran_out ? 2 : kRequestMargin) * static_cast<double>(totals.peak_bytes) / kMiB;
  std::string text = fmt::format("--cpus-per-task={:.0f} --mem=", cores_to_request(totals, last, is_done));
  text += mib < kSmall_mib ? fmt::format("{:.0f}M", kSmallStep_mib * std::ceil(mib / kSmallStep_mib))
                           : fmt::format("{:.0f}G", std::ceil(mib / 1024));
  if (!is_done) return text;
  const auto minutes = std::lround(std::ceil((kRequestMargin * totals.seconds + kRequestExtra_s) / 60));
  return text + fmt::format(" --time={}:{:02}:00", minutes / 60, minutes % 60);
}

/// Returns the time limit of the job in seconds, or 0 if it is unknown. It asks Slurm first, because the
/// variables that Slurm exports since 23.02 are not updated if the limit is changed.
double slurm_time_limit_s(const SlurmJob& job) {
  if (const auto record = query_slurm_job(job.id); record && record->start && record->end)
    return static_cast<double>(*record->end - *record->start);
  const char* const start = environment_variable("SLURM_JOB_START_TIME");
  return start != nullptr && job.end ? static_cast<double>(*job.end) - std::strtod(start, nullptr) : 0;
}

}  // namespace

UsageLines usage_lines(const std::vector<UsageRecord>& launches, const JobEnd& end) {
  if (launches.empty()) return {};
  const JobTotals totals = job_totals(launches);
  const UsageRecord& last = launches.back();
  UsageLines lines{{"used", used_text(totals, last, launches.size(), end.time_limit_s)},
                   {"cost", usage_amount(totals.gpu_s / 3600) + " GPU-hours, " +
                                usage_amount(totals.core_s / 3600) + " core-hours"}};
  if (const std::string energy = job_energy_text(totals); !energy.empty())
    lines.emplace_back("energy", energy);
  if (!last.job.empty())
    lines.emplace_back("request", request_text(totals, last, end.is_done) + " for the next job");
  return lines;
}

UsageLines final_usage_lines(const std::string& run, JobEnd end) {
  const std::vector<UsageRecord> launches = launches_of_last_job(read_usage(run));
  if (const auto job = read_slurm_job(); job && !launches.empty() && launches.back().job == job->id)
    if (const double limit_s = slurm_time_limit_s(*job); limit_s > 0) end.time_limit_s = limit_s;
  return usage_lines(launches, end);
}

std::vector<std::string> failed_job_usage(const std::string& run, const std::string& job) {
  std::vector<std::string> lines;
  if (const auto last = read_node_usage(run); last && (job.empty() || last->job == job))
    for (const auto& [label, text] : final_usage_lines(run, {})) lines.push_back(label + " " + text);
  return lines;
}

}  // namespace lockstep::trainer
