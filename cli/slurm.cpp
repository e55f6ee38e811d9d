// lockstep slurm RECIPE [--nodes N] [--ranks-per-node R] ... [--submit] [-o FILE] [OPTIONS OF SBATCH]
//
// Its options are the settings of the section slurm: in a recipe, which they override.
#include <algorithm>
#include <cstdio>
#include <cxxopts.hpp>
#include <filesystem>
#include <fstream>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/slurm_arguments.h"
#include "cli/slurm_checks.h"
#include "cli/slurm_request.h"
#include "comm/worlds.h"
#include "core/excerpt.h"
#include "core/system/output.h"
#include "slurm/bad_nodes.h"
#include "slurm/job.h"
#include "slurm/sbatch_options.h"
#include "slurm/shell_text.h"
#include "slurm/site.h"
#include "slurm/sweep.h"

namespace lockstep::programs {

namespace {

namespace fs = std::filesystem;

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

/// Where the recipe was trained last, in one of `folders` or, by a sweep, a level below. Empty: nowhere.
std::string newest_run(std::vector<fs::path> folders) {
  std::error_code none;
  for (std::size_t i = folders.size(); i-- > 0;)
    for (const auto& entry : fs::directory_iterator(folders[i], none)) folders.push_back(entry.path());
  fs::path last;
  fs::file_time_type newest = fs::file_time_type::min();
  for (const fs::path& run : folders) {
    const fs::file_time_type written = fs::last_write_time(run / "metrics.jsonl", none);
    if (none || written < newest) continue;
    newest = written;
    last = run;
  }
  return last.string();
}

void add_lead_time(Job& job) {
  const std::string time = effective_value(job, "time");
  const std::optional<long> limit_s = time.empty() ? std::nullopt : time_limit_s(time);
  if (job.lead_s > 0) return;
  const std::string run =
      newest_run(job.run_directory.empty() ? runs_of(job.name) : std::vector<fs::path>{job.run_directory});
  job.lead_s = lead_time_s(measured_save_s(run), limit_s);
}

void print_warning(const std::string& text) { std::fprintf(stderr, "warning: %s\n", readable(text).c_str()); }

/// Failures stop a submission. They are warnings for a script, which may run on another machine, and for
/// files that a job of --dependency may still write.
void report_findings(const JobFindings& findings, const Job& job, const cxxopts::ParseResult& words) {
  std::ranges::for_each(findings.warnings, print_warning);
  const bool strict = words.count("submit") > 0 && words.count("force") == 0;
  std::optional<Fault> fault;
  std::string what, hint;
  for (const Error& failure : findings.failures) {
    const bool of_file = failure.fault() == Fault::data || failure.fault() == Fault::checkpoint;
    if (!strict || (of_file && sbatch_value(job.options, "dependency"))) {
      print_warning(failure.what());
      continue;
    }
    what += (fault ? "; " : "") + std::string(failure.what());
    if (hint.find(failure.hint()) == std::string::npos) hint += failure.hint() + "; ";
    if (!fault) fault = failure.fault();
  }
  if (fault)
    throw Error(*fault, "the job would fail: " + what,
                hint + "if the compute nodes have what is missing here, add --force");
}

/// Leaves out nodes that proved unfit, and says so.
void leave_out_bad_nodes(Job& job) {
  std::vector<std::string> hosts;
  const std::vector<BadNode> bad = bad_nodes();
  for (const BadNode& node : bad) hosts.push_back(node.host);
  job.exclude = nodes_of_cluster(hosts);
  for (const BadNode& node : bad)
    if (std::count(job.exclude.begin(), job.exclude.end(), node.host) > 0)
      std::fprintf(stderr, "excluding node %s, which failed a health check: %s\n", node.host.c_str(),
                   node.reason.c_str());
}

JobLauncher launcher_of(const SlurmRequest& request) {
  const Job& job = request.job;
  if (!job.pyxis.empty() && (!job.apptainer.empty() || request.launcher == "mpirun"))
    throw Error(Fault::config, "slurm.pyxis cannot be combined with slurm.apptainer or the launcher mpirun",
                "remove one of the two settings");
  MpiSite site = inspect_mpi_site(comm::mpi_library());
  if (!job.apptainer.empty()) site.library_file.clear();  // this process may be in the image; mpirun is not
  return choose_launcher(site, job.pyxis.empty() ? request.launcher : "srun", request.mpi);
}

void write_script(const std::string& file, const std::string& script) {
  check_replaceable(file, Fault::config);
  if (!(std::ofstream(file) << script).flush())
    throw Error(Fault::config, "cannot write the batch script '" + file + "'", "choose another file with -o");
}

/// As the script chooses it. `lockstep train` numbers its runs too, so the job's number may be taken.
std::string run_of_job(const Job& job, const std::string& number) {
  if (!job.run_directory.empty()) return job.run_directory;
  std::string run = "runs/" + job.name + "-" + number;
  std::error_code unknown;
  while (fs::exists(run + "/config.yaml", unknown) && !fs::exists(run + "/job-" + number + ".yaml", unknown))
    run += "-job";
  return run;
}

/// The job stores its snapshot when it starts. This copy is for one that is cancelled in the queue, and is
/// skipped where only compute nodes can write to the run directory.
void record_submission(const Job& job, const std::string& run) {
  std::error_code failure;
  fs::create_directories(run, failure);
  if (!failure) failure = replace_file(run + "/" + kSubmissionFile, job.snapshot);
  if (failure)
    print_warning("cannot write to the run directory '" + run + "' from this machine: " + failure.message());
}

/// Returns the exit code.
int submit_job(const Job& job, const std::string& script) {
  if (std::ranges::any_of(job.options, wants_sbatch_output)) {
    const int code = submit_passthrough(script, sbatch_arguments(job));
    if (code == 0 && !job.run_directory.empty() && !sbatch_value(job.options, "test-only"))
      record_submission(job, job.run_directory);
    return code;
  }
  const std::string number = submit(script, sbatch_arguments(job));
  const std::string run = run_of_job(job, number);
  record_submission(job, run);
  std::printf("submitted job %s: run directory %s, log %s\n", number.c_str(), run.c_str(),
              log_file(job, number).c_str());
  return 0;
}

int run_slurm(Context& context) {
  if (!context.works_alone()) return 0;
  SlurmArguments all = split_slurm_arguments(context);
  std::vector<char*> pointers;
  for (std::string& word : all.ours) pointers.push_back(word.data());
  const auto words = parse_words(slurm_usage(), Context(static_cast<int>(pointers.size()), pointers.data()));
  if (!words) return 0;
  const SlurmRequest request = read_request(*words, all.sbatch);
  for (const RequestedRun& run : request.runs)
    load_python_model(context, run.config, {trainer::TorchUse::Purpose::check});
  for (const std::string& note : request.notes) std::fprintf(stderr, "note: %s\n", readable(note).c_str());
  Job job = request.job;
  add_lead_time(job);
  const JobFindings findings = check_job(request);
  report_findings(findings, job, *words);
  job.fewer_nodes = findings.fewer_nodes;
  job.launcher = launcher_of(request);
  leave_out_bad_nodes(job);
  const std::string script = batch_script(job);
  const std::string file = words->count("script") > 0 ? path_word(*words, "script") : "";
  if (!file.empty()) write_script(file, script);
  if (words->count("submit") > 0) return submit_job(job, script);
  for (const std::string& variable : overriding_variables(job))
    print_warning(variable + " overrides the script's #SBATCH line: unset it before sbatch, or use --submit");
  if (file.empty())
    std::printf("%s", script.c_str());
  else
    std::printf("wrote %s; submit it with `sbatch %s`\n", file.c_str(), shell_quote(file).c_str());
  return 0;
}

}  // namespace

const Command kSlurm{"slurm", "write or submit a Slurm batch script", run_slurm};

}  // namespace lockstep::programs
