#include "analysis/scaling/launch/jobs.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <map>
#include <regex>
#include <thread>

#include "analysis/doctor/job_checks.h"
#include "analysis/scaling/launch/folder.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/script_study.h"
#include "analysis/scaling/study_report.h"
#include "analysis/scaling/tables.h"
#include "core/system/exit_codes.h"
#include "core/system/output.h"
#include "core/system/slurm_queue.h"
#include "launch/shell_text.h"
#include "slurm/allocation.h"
#include "slurm/sbatch_options.h"
#include "slurm/site.h"
#include "slurm/submission/submission.h"
#include "slurm/submission/times.h"

namespace lockstep::scaling {

namespace {

namespace fs = std::filesystem;

/// Without a limit the cost could not be stated. Debug partitions commonly allow this much.
constexpr const char* kDefaultStudyTime = "30:00";

/// The contents of a job's record file.
struct QueuedJob {
  std::string id;
  std::string cluster;  ///< empty: the local one
};

struct StudyJob {
  int nodes = 0, ranks = 0;
  int launches = 0, trainings = 0;  ///< that are missing
  QueuedJob queued;                 ///< its queued or running job
  bool needed = false;
  slurm::Job job = {};  ///< set if it is needed
};

fs::path job_record(const std::string& folder, int ranks) {
  return fs::path(folder) / "jobs" / ("ranks-" + std::to_string(ranks));
}

/// The one that --clusters or a variable selects; empty: the local one.
std::string cluster_of(const slurm::Job& job) {
  const std::string cluster =
      slurm::sbatch_value(job.options, "cluster").value_or(slurm::effective_value(job, "clusters"));
  const char* const variable = std::getenv("SLURM_CLUSTERS");
  return cluster.empty() && variable != nullptr ? variable : cluster;
}

/// scontrol reads its cluster from this variable.
void select_cluster(const std::string& cluster) {
  if (cluster.empty())
    ::unsetenv("SLURM_CLUSTERS");
  else
    ::setenv("SLURM_CLUSTERS", cluster.c_str(), 1);
}

/// Empty if the controller does not respond. A completing job does no more work.
std::optional<bool> is_queued(const QueuedJob& job) {
  constexpr double kControllerPatience_s = 20;
  const char* const variable = std::getenv("SLURM_CLUSTERS");
  const std::string selected = variable == nullptr ? "" : variable;
  select_cluster(job.cluster);
  const std::optional<SlurmRecord> record = query_slurm_job(job.id, kControllerPatience_s);
  select_cluster(selected);
  if (!record) return std::nullopt;
  return record->state == "PENDING" || (!record->over() && record->state != "COMPLETING");
}

/// By record file; includes the jobs of node counts that this command does not name.
std::map<fs::path, QueuedJob> queued_jobs(const std::string& folder) {
  std::map<fs::path, QueuedJob> queued;
  std::error_code none;
  for (const fs::path& entry : fs::directory_iterator(fs::path(folder) / "jobs", none)) {
    QueuedJob job;
    if (entry.filename().string().starts_with("ranks-")) std::ifstream(entry) >> job.id >> job.cluster;
    if (job.id.empty()) continue;
    const std::optional<bool> active = is_queued(job);
    if (!active)
      throw Error(Fault::busy, "cannot ask Slurm whether job " + job.id + " of this study has ended",
                  "try again when `scontrol show job` responds, or remove '" + entry.string() + "'");
    if (*active) queued[entry] = job;
  }
  return queued;
}

/// Checks the job like `lockstep slurm`, once for each of its points.
slurm::Job study_job(const StudyJobs& request, const Rounds& rounds, const Study& study, int nodes,
                     slurm::JobFindings& findings) {
  slurm::SlurmRequest slurm = request.request_for(nodes);
  const Config recipe = slurm.runs.front().config;
  slurm.runs.clear();
  for (const std::size_t at : wanted_points(study))
    if (const Point& point = study.points[at]; point.ranks == nodes * request.ranks_per_node)
      slurm.runs.push_back(
          {study.script ? recipe.with(without_arguments(study.script->command, point.settings))
                        : recipe.with(timing_settings(recipe, rounds.steps)).with(training_settings(point)),
           ""});
  const slurm::JobFindings found = doctor::check_job(slurm);
  for (const std::string& warning : found.warnings)
    if (std::ranges::count(findings.warnings, warning) == 0) findings.warnings.push_back(warning);
  if (findings.failures.empty()) findings.failures = found.failures;
  slurm::Job job = slurm.job;
  job.name += "-scaling";
  job.run_directory = rounds.folder;
  if (slurm::effective_value(job, "time").empty()) job.time = kDefaultStudyTime;
  if (job.lead_s == 0)
    job.lead_s = slurm::lead_time_s(0, slurm::time_limit_s(slurm::effective_value(job, "time")));
  const std::string after = slurm::sbatch_value(job.options, "dependency").value_or("singleton");
  if (after.find('?') != std::string::npos)
    throw Error(Fault::config,
                "--dependency with '?' cannot be combined with the 'singleton' dependency of a study's jobs",
                "name one job to wait for, or separate the dependencies with ',' to wait for all");
  if (const std::string cluster = cluster_of(job); cluster == "all" || cluster.find(',') != std::string::npos)
    throw Error(Fault::config, "the jobs of a study must run on one cluster",
                "name only one with --clusters");
  const std::string logs = std::regex_replace(rounds.folder, std::regex("%"), "%%") + "/jobs/%j.out";
  job.options.insert(job.options.begin(), "--output=" + launch::sbatch_quote(logs));
  job.options.push_back("--dependency=" +
                        launch::sbatch_quote(after == "singleton" ? after : after + ",singleton"));
  job.study = request.arguments;
  job.study.insert(job.study.end(), {"--output=" + rounds.folder, "--study-name=" + study.recipe,
                                     fmt::format("--ranks-per-node={}", request.ranks_per_node),
                                     fmt::format("--only-nodes={}", nodes)});
  return job;
}

std::vector<StudyJob> plan_jobs(const StudyJobs& request, Rounds rounds, const Study& study,
                                const std::map<fs::path, QueuedJob>& queued) {
  std::vector<StudyJob> jobs;
  slurm::JobFindings findings;
  for (const int nodes : request.nodes) {
    rounds.only_ranks = nodes * request.ranks_per_node;
    const fs::path record = job_record(rounds.folder, rounds.only_ranks);
    StudyJob& each = jobs.emplace_back(StudyJob{nodes, rounds.only_ranks, missing_launches(rounds, study),
                                                missing_trainings(rounds, study),
                                                queued.contains(record) ? queued.at(record) : QueuedJob{}});
    each.needed = each.queued.id.empty() && (each.launches + each.trainings > 0 || fs::exists(record));
    if (each.needed) each.job = study_job(request, rounds, study, nodes, findings);
  }
  const auto first = std::ranges::find(jobs, true, &StudyJob::needed);
  if (first == jobs.end()) return jobs;
  // Only the user's own dependency may excuse a missing file.
  report_findings(findings, request.request_for(first->nodes).job, request.submit && !request.force);
  slurm::leave_out_bad_nodes(first->job);
  for (StudyJob& each : jobs) each.job.exclude = first->job.exclude;
  return jobs;
}

std::string cost_text(const std::vector<StudyJob>& jobs, const Study& study) {
  Table table{"Slurm jobs of the study, one after another",
              {"nodes", "ranks", "launches", "trainings", "time limit", "node-hours at most", "job"},
              {},
              true};
  double node_hours = 0, core_hours = 0, gpu_hours = 0;
  int trainings = 0;
  for (const StudyJob& each : jobs) {
    const std::string time = each.needed ? slurm::effective_value(each.job, "time") : "-";
    const std::optional<long> limit_s = each.needed ? slurm::time_limit_s(time) : 0;
    const double hours = limit_s ? each.nodes * static_cast<double>(*limit_s) / 3600 : kUnknown;
    table.rows.push_back({std::to_string(each.nodes), std::to_string(each.ranks),
                          std::to_string(each.launches), std::to_string(each.trainings),
                          each.needed && limit_s ? time_text(static_cast<double>(*limit_s)) : time,
                          amount_text(hours),
                          each.needed              ? "new"
                          : each.queued.id.empty() ? "complete"
                                                   : each.queued.id + ", already submitted"});
    if (!each.needed) continue;
    const slurm::Allocation allocation = slurm::allocation_of(each.job);
    node_hours += hours;
    core_hours += hours * allocation.ranks_per_node * allocation.cpus_per_rank;
    gpu_hours += hours * allocation.gpus_per_node;
    trainings += each.trainings;
  }
  std::string text = report::terminal_table(table);
  if (trainings > 0 && study.chooses)
    text += "Each training runs to its end. Only settings that save 10 % of a step are trained.\n";
  else if (trainings > 0)
    text += "Each training runs until " + study.target + "; --timing-only skips them.\n";
  if (!(node_hours >= 0))
    return text + "The cost has no bound, because the jobs have no time limit (--time).\n";
  if (node_hours == 0) return text;
  return text +
         fmt::format("Cost: at most {} node-hours ({} {}-hours). A job ends as soon as its work is done.\n",
                     amount_text(node_hours), amount_text(gpu_hours > 0 ? gpu_hours : core_hours),
                     gpu_hours > 0 ? "GPU" : "core");
}

/// Returns the exit code of sbatch --test-only, else 0.
int submit_one(StudyJob& each, const std::string& folder, bool parsable) {
  slurm::Job& job = each.job;
  if (slurm::sbatch_value(job.options, "test-only"))
    return slurm::submit_passthrough(slurm::batch_script(job), slurm::sbatch_arguments(job));
  std::erase_if(job.options, slurm::wants_sbatch_output);
  each.queued = {slurm::submit(slurm::batch_script(job), slurm::sbatch_arguments(job)), cluster_of(job)};
  if (const std::error_code failure =
          replace_file_durably(job_record(folder, each.ranks), each.queued.id + "\n" + each.queued.cluster))
    slurm::print_warning("cannot record job " + each.queued.id + " in '" + folder +
                         "': " + failure.message());
  if (parsable)
    std::printf("%s\n", each.queued.id.c_str());
  else
    std::printf("submitted job %s on %s, log %s\n", each.queued.id.c_str(),
                count_text(each.nodes, "node").c_str(), slurm::log_file(job, each.queued.id).c_str());
  std::fflush(stdout);
  return 0;
}

int wait_for_jobs(const std::vector<StudyJob>& jobs, const std::string& folder, const SignalWatch& signals,
                  std::FILE* out) {
  constexpr int kLongestPause_s = 10;  // like sbatch --wait, to spare the controller
  std::string unfinished;
  for (const StudyJob& each : jobs) {
    for (int polls = 0; !each.queued.id.empty() && is_queued(each.queued).value_or(true); ++polls) {
      if (!signals.name().empty()) return kStoppedExitCode;  // the jobs continue
      std::this_thread::sleep_for(std::chrono::seconds(std::min(kLongestPause_s, 1 + polls / 10)));
    }
    if (std::ifstream(job_record(folder, each.ranks))) unfinished += " " + each.queued.id;
  }
  if (const auto study = stored_study(folder))
    std::fprintf(out, "%sresults  %s/report.html\n", terminal_text(study_report(*study)).c_str(),
                 folder.c_str());
  if (unfinished.empty()) return 0;
  std::fprintf(out,
               "unfinished jobs:%s; see their logs in %s/jobs, and run the same command again to resume\n",
               unfinished.c_str(), folder.c_str());
  return kStoppedExitCode;
}

void write_job_scripts(const std::vector<StudyJob>& jobs, const std::string& directory) {
  std::error_code reported_below;
  fs::create_directories(directory, reported_below);
  for (const StudyJob& each : jobs)
    if (each.needed)
      slurm::write_script(fmt::format("{}/nodes-{}.sbatch", directory, each.nodes),
                          slurm::batch_script(each.job));
}

}  // namespace

std::optional<int> submit_study(const StudyJobs& request, const Rounds& rounds, const SignalWatch& signals,
                                const Study& planned) {
  const std::string& folder = rounds.folder;
  const auto asks = [&](const char* option) {
    return slurm::sbatch_value(request.sbatch, option).has_value();
  };
  const bool submits = request.submit && !request.dry_run;
  std::FILE* const out = asks("parsable") ? stderr : stdout;
  auto submission = std::make_unique<trainer::RunLock>();  // against a second submission at the same time
  if (submits || !request.script_directory.empty()) {      // Slurm does not create the directory of a log
    open_study_folder(folder);
    fs::create_directories(fs::path(folder) / "jobs");
    submission->take(folder + "/jobs");
  }
  const auto queued = queued_jobs(folder);
  // Later submissions are compared with this study even before a job has measured anything.
  auto claim = submits && queued.empty() ? claim_study_folder(folder, true) : nullptr;
  Study study = planned;
  merge_stored_study(folder, !queued.empty(), study);
  std::vector<StudyJob> jobs = plan_jobs(request, rounds, study, queued);
  const bool complete = queued.empty() && std::ranges::none_of(jobs, &StudyJob::needed);
  if (claim && !complete) save_study(study, folder);
  claim.reset();
  std::fprintf(out, "%s", cost_text(jobs, study).c_str());
  if (!request.script_directory.empty()) write_job_scripts(jobs, request.script_directory);
  if (complete && submits) return std::nullopt;
  if (!submits) {
    std::fprintf(out, "Nothing was submitted%s.\n", complete ? ": the study is complete" : "; add --submit");
    return 0;
  }
  std::fflush(out);
  for (StudyJob& each : jobs)
    if (const int code = each.needed ? submit_one(each, folder, asks("parsable")) : 0; code != 0) return code;
  submission.reset();
  if (asks("test-only")) return 0;
  if (asks("wait")) return wait_for_jobs(jobs, folder, signals, out);
  std::fprintf(out,
               "Each job rewrites %s/report.html. Run the same command again to submit what is missing.\n",
               folder.c_str());
  return 0;
}

void mark_job_complete(const Rounds& rounds) {
  std::error_code absent;
  fs::remove(job_record(rounds.folder, rounds.only_ranks), absent);
}

}  // namespace lockstep::scaling
