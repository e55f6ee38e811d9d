#include "analysis/doctor/slurm_settings.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <cstdlib>
#include <sstream>

#include "core/system/command_output.h"
#include "job/files/stop_file.h"
#include "job/report/run_files.h"

namespace lockstep::doctor {
namespace {

/// From "KEY=VALUE", or "KEY   = VALUE UNIT" as in the configuration. Empty if the key is missing.
std::string slurm_field(const std::string& text, const std::string& key) {
  std::istringstream words(text);
  for (std::string word; words >> word;) {
    if (word.starts_with(key + "=")) return word.substr(key.size() + 1);
    if (word == key && words >> word && word == "=" && words >> word) return word;
  }
  return {};
}

long slurm_number(const std::string& text, const std::string& key) {
  return std::strtol(slurm_field(text, key).c_str(), nullptr, 10);
}

void add_slurm_note(Finding& found, const std::string& problem, const std::string& remedy) {
  const bool first = found.state == State::ok;
  found.state = State::note;
  found.value = first ? problem : found.value + "; " + problem;
  found.cure = first ? remedy : found.cure + "; " + remedy;
}

void assess_saving(const SlurmSettings& slurm, Finding& found) {
  const double needed_s = kStopSaves * slurm.save_s.value_or(kUnknownSave_s) + kStopDelay_s;
  if (const long wait_s = slurm_number(slurm.config, "KillWait"); static_cast<double>(wait_s) < needed_s)
    add_slurm_note(
        found,
        fmt::format("KillWait={} may kill the job while it saves, which needs {:.0f} s", wait_s, needed_s),
        "save periodically, and stop jobs with `scancel --signal=USR1`, which has no deadline");
  if (slurm_field(slurm.config, "ProctrackType") == "proctrack/cgroup" && !slurm.reachable &&
      slurm_field(slurm.config, "SignalChildrenProcesses") != "yes")
    add_slurm_note(found, "proctrack/cgroup signals only the tasks of srun, and rank 0 is not one",
                   "submit with `lockstep slurm`, start the ranks directly with srun, or use "
                   "LOCKSTEP_STOP_FILE (docs/reference/slurm.md#the-stop-file)");
  if (slurm.supervised) return;  // it overrides the following
  if (slurm_number(slurm.config, "KillOnBadExit") > 0 || slurm_number(slurm.config, "WaitTime") > 0)
    add_slurm_note(found, "KillOnBadExit or WaitTime may kill the survivors of a failure before they save",
                   "pass --kill-on-bad-exit=0 --wait=0 to srun");
}

void assess_requeueing(const SlurmSettings& slurm, Finding& found) {
  if (slurm_field(slurm.job, "BatchFlag") == "0") return;
  const std::string resubmit = "resubmit with `lockstep slurm --run-dir DIR --submit`";
  if (slurm_field(slurm.job, "Requeue") == "0")
    return add_slurm_note(found, "the job has Requeue=0, so it ends at its first stop",
                          "pass --requeue to sbatch, or if the site forbids that, " + resubmit);
  // With a grace time, the job requeues itself. With preempt/qos, both settings belong to the QOS.
  if (slurm_field(slurm.config, "PreemptType") == "preempt/partition_prio" &&
      slurm_field(slurm.partition, "PreemptMode").ends_with("CANCEL") &&
      slurm_number(slurm.partition, "GraceTime") == 0)
    add_slurm_note(found, "with PreemptMode=CANCEL and no GraceTime, a preempted job is not requeued",
                   "use another partition, or " + resubmit);
}

std::string scontrol_show(const std::string& what, const std::string& name = "") {
  std::vector<std::string> words{"scontrol", "show", what};
  if (!name.empty()) words.push_back(name);
  const auto answer = command_output(words, kLocalTimeout_s / 4);
  return answer && answer->exit_code == 0 ? answer->text : "";
}

SlurmSettings own_slurm_settings(const SlurmJob& job, const std::string& run_directory) {
  SlurmSettings slurm{.config = scontrol_show("config"), .job = {}, .partition = {}};
  if (slurm.config.empty()) return slurm;
  slurm.job = scontrol_show("job", job.id);
  if (const std::string name = slurm_field(slurm.job, "Partition"); !name.empty())
    slurm.partition = scontrol_show("partition", name);
  slurm.supervised = environment_variable("LOCKSTEP_RELAUNCH") != nullptr;
  slurm.reachable =
      job.task_process == ::getpid() || environment_variable(trainer::kStopFileVariable) != nullptr;
  if (const std::vector<double> saves = trainer::read_save_seconds(run_directory); !saves.empty())
    slurm.save_s = saves.back();
  return slurm;
}

}  // namespace

Finding assess_slurm(const SlurmSettings& settings) {
  if (slurm_field(settings.config, "KillWait").empty())
    return {.value = "not checked: scontrol is missing or did not respond"};
  Finding found{.value = "no setting prevents saving and requeueing"};
  assess_saving(settings, found);
  assess_requeueing(settings, found);
  return found;
}

Finding check_slurm(Job& job) {
  Finding found{.value = "not in a Slurm job"};
  if (const auto slurm = read_slurm_job(); slurm && job.world.rank() == 0)
    found = assess_slurm(own_slurm_settings(*slurm, job.run_directory));
  return found;  // only rank 0 reports, and a note does not change the exit code
}

}  // namespace lockstep::doctor
