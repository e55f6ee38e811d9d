#include "cli/slurm/slurm_script.h"

#include <algorithm>
#include <array>
#include <filesystem>
#include <utility>

#include "cli/config_file.h"
#include "cli/loop_rule.h"
#include "cli/slurm/slurm_arguments.h"
#include "cli/slurm/slurm_job.h"
#include "core/config/config_text.h"
#include "core/config/yaml_text.h"
#include "job/files/run_file_names.h"
#include "job/settings/sections.h"
#include "launch/script/loop_settings.h"
#include "launch/script/restart_advice.h"
#include "launch/script/script_command.h"
#include "slurm/allocation.h"
#include "slurm/submission/script_sweep.h"
#include "slurm/sweep.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::cli {
namespace {

/// One each for the training loop, NCCL's proxy thread, pinning memory and a DataLoader worker.
constexpr int kScriptGpuCores = 4;

/// The section script: of a stored submission. The first kScriptOptions settings are command-line options.
constexpr std::array kScriptSection{
    Setting{"checkpoints", SettingType::text, "", "where the script saves"},
    Setting{"on_restart", SettingType::text, "", "arguments that make the script resume"},
    Setting{"python", SettingType::text, "", "the interpreter"},
    Setting{"cpu_backend", SettingType::text, "auto", "what serves Gloo groups", "auto|lockstep|gloo"},
    Setting{"start_from", SettingType::text, "", "where the first launch begins"},
    Setting{"measure", SettingType::text, "on", "whether the script is measured", "on|off"},
    Setting{"freeze", SettingType::text, "on", "whether the job runs the code as it was submitted", "on|off"},
    Setting{"stage", SettingType::text, "", "the data to copy to each node"},
    Setting{"stage_python", SettingType::text, "false", "whether modules are bundled", "true|false"},
    Setting{"directory", SettingType::text, "", "the working directory"},
    Setting{"command", SettingType::texts, "[]", "the script and its arguments"},
    Setting{"settings", SettingType::texts, "[]", "for `lockstep run --set`"}};
constexpr std::span<const Setting> kScriptOptions = std::span(kScriptSection).first(9);

std::string script_override(std::string_view key, const std::string& text) {
  return "script." + std::string(key) + "=" + to_text(YamlScalar{text, true});
}

/// The text of the last submission to `run`; empty if there is none.
std::string last_submission(const std::string& run) {
  const std::filesystem::path file = std::filesystem::path(run) / trainer::kSubmissionFile;
  std::error_code unknown;
  return !run.empty() && std::filesystem::exists(file, unknown) ? read_config_text(file) : "";
}

bool is_script_submission(const std::string& text) { return text.contains("\nscript.command: "); }

Config script_job_config(const std::string& submission, const std::vector<std::string>& overrides) {
  Schema schema = default_loop_config().schema();
  schema.sections.push_back({"slurm", trainer::kSlurmSection});
  schema.sections.push_back({"script", kScriptSection});
  return Config::parse(submission.empty() ? "{}" : submission, trainer::kSubmissionFile, overrides,
                       std::move(schema));
}

std::string script_submission_text(const Config& config) {
  const Options stored = config.section("script");
  std::string text = job_settings_text(config.section("slurm"));
  for (const Setting& setting : kScriptSection)
    text += "script." + std::string(setting.key) + ": " +
            (setting.type == SettingType::texts ? yaml_list(stored.texts(setting.key))
                                                : to_text(YamlScalar{stored.text(setting.key), true})) +
            "\n";
  return text;
}

/// The command line as overrides, except for the settings of `lockstep run`.
std::vector<std::string> typed_script_job(const cxxopts::ParseResult& words,
                                          const std::vector<std::string>& command) {
  std::vector<std::string> typed = overrides_of(words);
  std::erase_if(typed, [](const std::string& setting) { return !setting.starts_with("slurm"); });
  typed = concatenated(std::move(typed), typed_job_settings(words));
  for (const Setting& setting : kScriptOptions)
    if (const std::string option = slurm_option(setting); words.count(option) > 0)
      typed.push_back(script_override(setting.key, words[option].as<std::string>()));
  if (command.empty()) return typed;
  typed.push_back("script.command=" + yaml_list(launch::ScriptCommand(command).words()));
  typed.push_back(script_override("directory", trainer::working_directory()));
  return typed;
}

/// The `stored` settings of `lockstep run`, updated by --set.
std::vector<std::string> script_run_settings(std::vector<std::string> stored,
                                             const cxxopts::ParseResult& words) {
  for (const std::string& setting : overrides_of(words)) {
    if (setting.starts_with("slurm")) continue;
    std::erase(stored, setting);
    stored.push_back(setting);
  }
  return stored;
}

slurm::Job script_job(const Config& config, const std::string& run) {
  const Options stored = config.section("script");
  slurm::Job job = job_with(config.section("slurm"), [] { return kScriptGpuCores; });
  job.script = stored.texts("command");
  job.name = slurm::folder_name(launch::ScriptCommand(job.script).name());
  job.snapshot = script_submission_text(config);
  const bool elsewhere = job.folder != stored.text("directory");
  job.run_directory = elsewhere ? (std::filesystem::path(job.folder) / run).string() : run;
  job.folder = stored.text("directory");
  job.settings = stored.texts("settings");
  job.checkpoints = stored.text("checkpoints");
  const std::vector<std::string> keys = config.section("slurm").texts("array");
  const auto on_restart =
      (keys.empty() ? launch::restart_arguments : launch::split_restart_text)(stored.text("on_restart"));
  if (!on_restart.empty()) job.run_options.push_back("--on-restart=" + stored.text("on_restart"));
  launch::check_start_from(stored.text("start_from"), on_restart);
  if (!stored.text("start_from").empty())
    job.run_options.push_back("--start-from=" + stored.text("start_from"));
  if (stored.text("measure") != "on") job.run_options.emplace_back("--measure=off");
  launch::check_stage(stored.text("stage"), job.script);
  if (!stored.text("stage").empty()) job.run_options.push_back("--stage=" + stored.text("stage"));
  if (stored.text("stage_python") == "true") job.run_options.emplace_back("--stage-python");
  if (!stored.text("python").empty()) job.run_options.push_back("--python=" + stored.text("python"));
  job.python = stored.text("python").empty() ? "python3" : stored.text("python");
  if (stored.text("cpu_backend") != "auto")
    job.run_options.push_back("--cpu-backend=" + stored.text("cpu_backend"));
  // All other settings concern gradients that pass through Lockstep, and possibly through MPI.
  const auto is_deadline = [](const std::string& setting) { return setting.starts_with("run."); };
  job.mpi_over_tcp =
      slurm::allocation_of(job).gpus_per_node > 0 && std::ranges::all_of(job.settings, is_deadline);
  slurm::add_sweep(keys, job);
  return job;
}

/// Throws Fault::config if `run` belongs to a config, whose files a script's job would overwrite.
std::string script_submission_in(const std::string& run) {
  std::string text = last_submission(run);
  if (!text.empty() && !is_script_submission(text))
    throw Error(Fault::config, "'" + run + "' is the run directory of a config, not of a script",
                "choose another --run-dir");
  return text;
}

/// Returns the directory with the submission file of `run`: `run` itself, or the directory of its sweep.
std::string submitted_directory(const std::string& run) {
  if (run.empty() || !last_submission(run).empty()) return run;
  const std::filesystem::path task = (std::filesystem::path(run) / "").lexically_normal().parent_path();
  const std::string sweep = task.has_parent_path() ? task.parent_path().string() : ".";
  const bool is_task = is_script_submission(last_submission(sweep)) &&
                       std::ranges::count(slurm::sweep_members(sweep), task.filename().string()) > 0;
  return is_task ? sweep : run;
}

/// Reduces the sweep in `job` to the task whose directory is `run`, so that only this task is resubmitted.
void keep_only_task(const std::string& run, slurm::Job& job) {
  const std::filesystem::path name =
      (std::filesystem::path(run) / "").lexically_normal().parent_path().filename();
  std::erase_if(job.sweep, [&](const slurm::SweepTask& task) { return task.folder != name; });
  if (job.sweep.empty())
    throw Error(Fault::config, "'" + run + "' is a task of a sweep, but not of this --array",
                "omit --array, or pass the directory of the sweep");
}

}  // namespace

bool resubmits_script(const cxxopts::ParseResult& words) {
  return words.count("config") == 0 && words.count("run-dir") > 0 &&
         is_script_submission(last_submission(submitted_directory(path_word(words, "run-dir"))));
}

slurm::SlurmRequest read_script_request(const cxxopts::ParseResult& words,
                                        const std::vector<std::string>& sbatch,
                                        const std::vector<std::string>& command) {
  if (words.count("config") > 0)
    throw Error(Fault::config,
                "both a config ('" + words["config"].as<std::string>() + "') and a script are given",
                "give only one; the arguments of a script follow its name");
  const bool reload = words.count("reload-recipe") > 0;
  std::vector<std::string> typed = typed_script_job(words, command);
  const std::string wanted = words.count("run-dir") > 0
                                 ? path_word(words, "run-dir")
                                 : script_job_config("", typed).section("slurm").text("run_dir");
  const std::string run = submitted_directory(wanted);
  if (run != wanted && (reload || words.count("freeze") > 0))
    throw Error(Fault::config, "all tasks of a sweep run the same code, so that their results are comparable",
                "to change it for all, pass --run-dir " + run);
  const std::string stored = reload && !command.empty() ? "" : script_submission_in(run);
  const Config before = script_job_config(stored, typed);
  add_sbatch_options(before.section("slurm"), sbatch, !stored.empty(), typed);
  const std::vector<std::string> settings =
      script_run_settings(before.section("script").texts("settings"), words);
  typed.push_back("script.settings=" + yaml_list(settings));
  const Config config = script_job_config(stored, typed);
  const Options options = config.section("slurm");
  slurm::SlurmRequest request{script_job(config, run), options.text("launcher"), options.text("mpi"), {}, {}};
  if (run != wanted) keep_only_task(wanted, request.job);
  for (const slurm::SweepTask& task : request.job.sweep)
    static_cast<void>(launch::with_script_settings(config, task.settings));
  request.runs.push_back({launch::with_script_settings(config, request.job.settings), run});
  request.freezing = {config.section("script").text("freeze") == "on",
                      config.section("script").text("python"), reload ? "" : run};
  if (!stored.empty())
    request.notes.push_back("resubmitting " + wanted + " with" + typed_options_of(request.job));
  const std::string suggestion =
      launch::RestartAdvice(launch::ScriptCommand(request.job.script), request.job.folder).suggestion();
  if (!suggestion.empty() && config.section("script").text("on_restart").empty())
    request.notes.push_back("unless the script resumes by itself, add --on-restart '" + suggestion + "'");
  return request;
}

void reject_script_options(const cxxopts::ParseResult& words) {
  for (const Setting& setting : kScriptOptions)
    if (words.count(slurm_option(setting)) > 0)
      throw Error(Fault::config, "--" + slurm_option(setting) + " applies only to a script",
                  "remove it, or end the command with -- SCRIPT.py ARGUMENTS instead of giving a config");
}

}  // namespace lockstep::cli
