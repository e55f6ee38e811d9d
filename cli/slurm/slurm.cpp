// lockstep slurm RECIPE [--nodes N] [--ranks-per-node R] ... [--submit] [-o FILE] [OPTIONS OF SBATCH]
// lockstep slurm [OPTIONS] [--checkpoints DIR] -- train.py [ARGUMENT...]
//
// Its options are the settings of the section slurm: in a recipe, which they override.
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cxxopts.hpp>
#include <filesystem>

#include "analysis/doctor/job_checks.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/slurm/slurm_arguments.h"
#include "cli/slurm/slurm_request.h"
#include "comm/worlds.h"
#include "core/excerpt.h"
#include "core/system/output.h"
#include "job/files/run_file_names.h"
#include "launch/shell_text.h"
#include "slurm/job.h"
#include "slurm/sbatch_options.h"
#include "slurm/site.h"
#include "slurm/submission/frozen_code.h"
#include "slurm/submission/submission.h"
#include "slurm/submission/times.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;

constexpr auto kNoCheckpointsNote =
    "note: the job ends after three launches without a new checkpoint, and looks for those in the run "
    "directory "
    "($LOCKSTEP_RUN_DIR); if the script saves them elsewhere, add --checkpoints DIR\n";

/// As the script chooses it. `lockstep train` numbers its runs too, so the job's number may be taken.
std::string run_of_job(const slurm::Job& job, const std::string& number) {
  if (!job.run_directory.empty()) return job.run_directory;
  std::string run = "runs/" + job.name + "-" + number;
  std::error_code unknown;
  while (fs::exists(run + "/" + trainer::kConfigFile, unknown) &&
         !fs::exists(run + "/" + trainer::job_config_name(number), unknown))
    run += "-job";
  return run;
}

slurm::CodeFreezer freezer_for(const slurm::SlurmRequest& request) {
  return {find_installed("share/lockstep/python") / "lockstep/_freeze.py",
          candidate_interpreters(request.freezing.python)};
}

/// The job stores its snapshot when it starts. This copy is for one that is cancelled in the queue, and is
/// skipped where only compute nodes can write to the run directory.
void record_submission(const slurm::Job& job, const std::string& run, const slurm::CodeFreezer& freezer) {
  std::error_code failure;
  fs::create_directories(run, failure);
  const mode_t mask = ::umask(S_IRWXG | S_IRWXO);  // an argument or a setting may be a secret
  if (!failure) failure = replace_file_durably(run + "/" + trainer::kSubmissionFile, job.snapshot);
  ::umask(mask);
  if (!failure && !job.script.empty()) freezer.keep(job.code, run);
  if (failure)
    slurm::print_warning("cannot write to the run directory '" + run +
                         "' from this machine: " + failure.message());
}

/// Returns the exit code.
int submit_job(const slurm::Job& job, const std::string& script, const slurm::CodeFreezer& freezer) {
  if (std::ranges::any_of(job.options, slurm::wants_sbatch_output)) {
    const int code = slurm::submit_passthrough(script, slurm::sbatch_arguments(job));
    if (code == 0 && !job.run_directory.empty() && !slurm::sbatch_value(job.options, "test-only"))
      record_submission(job, job.run_directory, freezer);
    return code;
  }
  const std::string number = slurm::submit(script, slurm::sbatch_arguments(job));
  const std::string run = run_of_job(job, number);
  record_submission(job, run, freezer);
  std::printf("submitted job %s: run directory %s, log %s\n", number.c_str(), run.c_str(),
              slurm::log_file(job, number).c_str());
  return 0;
}

int print_runtime(const std::string& launcher) {
  if (launcher != "srun" && launcher != "mpirun")
    throw Error(Fault::config, "unknown launcher '" + excerpt(launcher) + "'", "use srun or mpirun");
  const launch::JobLauncher chosen =
      launch::choose_launcher(launch::inspect_mpi_site(comm::mpi_library()), launcher, "auto");
  std::printf("%s", slurm::template_runtime(chosen).c_str());
  return 0;
}

int run_slurm(Context& context) {
  if (!context.works_alone()) return 0;
  const SlurmArguments all = split_slurm_arguments({context.argv(), context.argv() + context.argc()});
  const auto words = parse_arguments(slurm_usage(), all.ours);
  if (!words) return 0;
  if (words->count("print-runtime") > 0) return print_runtime((*words)["print-runtime"].as<std::string>());
  const slurm::SlurmRequest request = read_request(*words, all.sbatch, all.script);
  ::unsetenv(slurm::kCodeVariable);  // a job that submits another passes on the current files, not its own
  for (const slurm::RequestedRun& run : request.runs)
    if (request.job.script.empty())
      load_python_model(context, run.config, {trainer::ModelUse::Purpose::check, run.directory});
  for (const std::string& note : request.notes) std::fprintf(stderr, "note: %s\n", readable(note).c_str());
  slurm::Job job = request.job;
  if (!job.script.empty() && job.checkpoints.empty() && job.sweep.empty())
    std::fputs(kNoCheckpointsNote, stderr);
  job.code = slurm::submitted_code();
  slurm::add_lead_time(job);
  const slurm::JobFindings findings = doctor::check_job(request);
  report_findings(findings, job, words->count("submit") > 0 && words->count("force") == 0);
  const slurm::CodeFreezer freezer = freezer_for(request);
  if (request.freezing.enabled) job.code = freezer.freeze(job, request.freezing.earlier);
  job.fewer_nodes = findings.fewer_nodes;
  job.launcher = launcher_of(request);
  slurm::leave_out_bad_nodes(job);
  const std::string script = slurm::batch_script(job);
  const std::string file = words->count("script") > 0 ? path_word(*words, "script") : "";
  if (!file.empty()) slurm::write_script(file, script);
  if (words->count("submit") > 0) return submit_job(job, script, freezer);
  for (const std::string& variable : slurm::overriding_variables(job))
    slurm::print_warning(variable +
                         " overrides the script's #SBATCH line: unset it before sbatch, or use --submit");
  if (file.empty() && !job.code.empty()) slurm::hide_from_other_users(STDOUT_FILENO);
  if (file.empty())
    std::printf("%s", script.c_str());
  else
    std::printf("wrote %s; submit it with `sbatch %s`\n", file.c_str(), launch::shell_quote(file).c_str());
  return 0;
}

}  // namespace

const Command kSlurm{"slurm", "write or submit a Slurm batch script", run_slurm};

}  // namespace lockstep::cli
