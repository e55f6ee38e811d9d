#include "cli/slurm_request.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <utility>

#include "cli/config_file.h"
#include "cli/config_source.h"
#include "cli/installation.h"
#include "cli/slurm_arguments.h"
#include "core/config/config_text.h"
#include "core/config/yaml_text.h"
#include "core/excerpt.h"
#include "core/system/path_text.h"
#include "slurm/allocation.h"
#include "slurm/sbatch_options.h"
#include "slurm/sweep.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/external/torch_model.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::cli {
namespace {

namespace fs = std::filesystem;
using Strings = std::vector<std::string>;

constexpr const char* kJobNameLabel = "job name";

Strings concatenated(Strings first, const Strings& second) {
  first.insert(first.end(), second.begin(), second.end());
  return first;
}

std::string yaml_list(const Strings& items) {
  YamlValue list{YamlForm::list, {}};
  for (const std::string& item : items) list.items.push_back({item, true});
  return to_text(list);
}

bool has_entry(const fs::path& directory, const char* name) {
  std::error_code unknown;
  return !directory.empty() && fs::exists(directory / name, unknown);
}

/// Training accepted the run's config.yaml.
bool has_started(const fs::path& run) {
  return has_entry(run, "config.yaml") && (has_entry(run, "metrics.jsonl") || has_entry(run, "checkpoints"));
}

/// The settings of `source` that `wanted` selects, as overrides.
Strings settings_of(const ConfigSource& source, bool (*wanted)(const YamlLeaf&)) {
  Strings overrides;
  for (const YamlLeaf& leaf : yaml_leaves(source.text(), "the config"))
    if (wanted(leaf)) overrides.push_back(leaf.path + "=" + to_text(leaf.value));
  return overrides;
}
bool was_typed(const YamlLeaf& leaf) { return leaf.comment == "--set"; }
bool is_job_setting(const YamlLeaf& leaf) { return leaf.path.starts_with("slurm."); }

/// The options of `lockstep slurm` itself, as overrides of the section slurm:.
Strings typed_job_settings(const cxxopts::ParseResult& words) {
  Strings overrides;
  for (const Setting& setting : slurm_settings()) {
    const std::string option = slurm_option(setting);
    if (words.count(option) == 0) continue;
    std::string value;
    if (setting.type == SettingType::texts)
      value = yaml_list(words[option].as<Strings>());
    else if (setting.type == SettingType::boolean)
      value = words[option].as<bool>() ? "true" : "false";
    else
      value = words[option].as<std::string>();
    if (setting.type == SettingType::text) value = to_text(YamlScalar{value, true});
    overrides.push_back("slurm." + std::string(setting.key) + "=" + value);
  }
  return overrides;
}

/// The job itself expands `~` and variables.
std::string absolute_container_path(const std::string& path) {
  return path.empty() || path.find_first_of("/~$") == 0
             ? path
             : (fs::path(trainer::working_directory()) / path).string();
}

/// A text setting of the job. Image files become absolute, so that the run can be resubmitted from any
/// directory.
std::string job_text(const Options& job, std::string_view key) {
  if (key != "apptainer" && key != "pyxis") return job.text(key);
  const std::string& text = job.text(key);
  std::error_code unknown;
  const bool is_file =
      fs::is_regular_file(text, unknown) || text.starts_with('.') ||
      (text.find(':') == std::string::npos && (key == "apptainer" || text.ends_with(".sqsh")));
  return is_file ? absolute_container_path(text) : text;
}

Strings job_mounts(const Options& job) {
  Strings mounts = job.texts("mounts");
  std::ranges::transform(mounts, mounts.begin(), absolute_container_path);
  return mounts;
}

/// The options of `job` as the user would type them: sbatch's node count includes the spares.
std::string typed_options_of(slurm::Job job) {
  std::string text =
      " --nodes=" + (job.fewer_nodes.empty() ? "" : std::to_string(job.fewer_nodes.back()) + "-") +
      std::to_string(job.nodes);
  if (job.spare_nodes > 0) text += " --spare-nodes=" + std::to_string(job.spare_nodes);
  job.spare_nodes = 0;
  job.fewer_nodes.clear();
  for (const std::string& option : slurm::requested_options(job))
    if (option != "--nodes=" + std::to_string(job.nodes)) text += " " + option;
  return text;
}

/// A recipe that reproduces `config` and its job. The run directory is left out because runs can be moved.
std::string snapshot_of(const Config& config) {
  const Options job = config.section("slurm");
  std::string text = trainer::stored_config_text(config);
  for (const Setting& setting : slurm_settings()) {
    if (!job.given(setting.key) || setting.key == "run_dir") continue;
    text += "slurm." + std::string(setting.key) + ": ";
    if (setting.type == SettingType::texts) {
      Strings items = setting.key == "mounts" ? job_mounts(job) : job.texts(setting.key);
      if (setting.key == "options") {
        items = slurm::single_options(items);
        std::erase_if(items, slurm::applies_once);
      }
      text += yaml_list(items);
    } else if (setting.type == SettingType::boolean) {
      text += job.boolean(setting.key) ? "true" : "false";
    } else {
      text += setting.type == SettingType::text ? to_text(YamlScalar{job_text(job, setting.key), true})
                                                : std::to_string(job.integer(setting.key));
    }
    text += job.where(setting.key).ends_with("(--set)") ? "  # --set\n" : "\n";
  }
  return text;
}

std::vector<slurm::SweepTask> sweep_of(const Config& config) {
  return slurm::sweep_tasks(config.section("slurm").texts("array"));
}

/// The tasks of a job array share one set of sbatch options.
void refuse_swept_allocation(const Options& job) {
  for (const std::string& swept : job.texts("array"))
    if (swept.starts_with("slurm.") || swept.starts_with("slurm="))
      throw Error(
          Fault::config,
          "--array " + excerpt(swept) + ": all tasks of a job array get the same nodes and job options",
          "compare node counts with `lockstep scale CONFIG --nodes 1,2,4 --submit`, or submit one job per "
          "value");
}

/// One core each for the training loop, communication and NCCL's proxy thread, plus those that load data.
int gpu_rank_cores(const Config& config) {
  const std::int64_t workers = trainer::workload_of(config)->needs().loader_processes;
  return 3 + static_cast<int>(std::max(workers, config.section("data").integer("threads")));
}

/// Other rules, and the transport mpi, send parameters or gradients over MPI, which then needs the fast
/// network.
bool only_nccl_moves_tensors(const jobs::RequestedRun& run) {
  const std::string device = run.config.part_name("device"), transport = run.config.part_name("transport");
  return (device == "auto" || device == "cuda") && (transport == "auto" || transport == "nccl") &&
         run.config.part_name("sync") == "bulk" && !run.config.part("device", "cuda").boolean("share");
}

class RequestReader {
 public:
  explicit RequestReader(const cxxopts::ParseResult& words)
      : words_(words),
        set_(overrides_of(words)),
        typed_(concatenated(set_, typed_job_settings(words))),
        reload_(words.count("reload-recipe") > 0) {
    if (words.count("config") > 0 || words.count("run-dir") == 0 || reload_) recipe_ = config_source(words);
    run_ = words.count("run-dir") > 0 ? path_word(words, "run-dir")
                                      : recipe_->resolve(typed_).section("slurm").text("run_dir");
    if (!reload_ && !run_.empty()) find_submission();
  }

  jobs::SlurmRequest read(const Strings& sbatch) {
    const ConfigSource source = base_source();
    add_sbatch_options(source.resolve(typed_).section("slurm"), sbatch);
    const Config config = source.resolve(typed_);
    const Options options = config.section("slurm");
    refuse_swept_allocation(options);
    jobs::SlurmRequest request{job_of(config), options.text("launcher"), options.text("mpi"), {}, {}};
    for (slurm::SweepTask& task : request.job.sweep) request.runs.push_back(member_of(source, config, task));
    if (request.runs.empty()) request.runs.push_back({config, run_});
    const bool all_cores = std::ranges::all_of(request.runs, [&](const jobs::RequestedRun& run) {
      return threads_unset(run.config) && threads_key(run.config) == threads_key(config) &&
             !run.config.section("train").boolean("reproducible");
    });
    if (all_cores && slurm::allocation_of(request.job).cpus_per_rank > 1)
      request.job.threads_key = threads_key(config);
    request.job.mpi_over_tcp = slurm::allocation_of(request.job).gpus_per_node > 0 &&
                               std::ranges::all_of(request.runs, only_nccl_moves_tensors);
    if (submission_ || (!reload_ && has_started(run_))) request.notes = resubmission_notes(request.job);
    return request;
  }

 private:
  /// The last submission of the run, or of the sweep that it belongs to.
  void find_submission() {
    if (has_entry(run_, slurm::kSubmissionFile)) {
      submission_ = ConfigSource::stored(fs::path(run_) / slurm::kSubmissionFile);
      return;
    }
    const fs::path run = normal_run();
    if (!has_entry(run.parent_path(), slurm::kSubmissionFile)) return;
    const ConfigSource sweep = ConfigSource::stored(run.parent_path() / slurm::kSubmissionFile);
    for (const slurm::SweepTask& task : sweep_of(sweep.resolve({}))) {
      if (task.folder != run.filename()) continue;
      submission_ = sweep;
      member_ = task.settings;
    }
  }
  [[nodiscard]] fs::path normal_run() const {
    return (fs::absolute(run_) / "").lexically_normal().parent_path();
  }

  /// A thread count that came from the cores of the last job is reset, so that it follows those of this one.
  [[nodiscard]] ConfigSource started_run(const fs::path& run, const Strings& swept) const {
    ConfigSource source = ConfigSource::stored(run / "config.yaml");
    const Config config = source.resolve({});
    const std::string key = threads_key(config);
    const bool from_job = submission_ && threads_unset(submission_->resolve(swept));
    if (!key.empty() && (from_job || threads_unset(config))) source.amend({key + "=1 # default"});
    return source;
  }

  [[nodiscard]] bool sweep_has_started() const {
    return std::ranges::any_of(sweep_of(submission_->resolve({})), [&](const slurm::SweepTask& task) {
      return has_started(fs::path(run_) / task.folder);
    });
  }

  [[nodiscard]] ConfigSource base_source() const {
    if (!reload_ && has_started(run_)) {
      ConfigSource source = started_run(run_, member_);
      if (submission_ || recipe_)
        source.amend(settings_of(submission_ ? *submission_ : *recipe_, is_job_setting));
      source.amend({"slurm.array=[]"});
      return source;
    }
    if (!submission_) {
      if (recipe_) return *recipe_;
      throw Error(Fault::config, "there is no run in '" + run_ + "' to resubmit",
                  "check --run-dir, or pass a config to start a new run there");
    }
    // Until training has started the recipe is read again, so that a mistake in it can be corrected.
    ConfigSource source = recipe_ && member_.empty() && !sweep_has_started() ? *recipe_ : *submission_;
    source.amend(settings_of(*submission_, was_typed));
    if (!member_.empty()) source.amend(concatenated(member_, {"slurm.array=[]"}));
    return source;
  }

  /// Merges the typed sbatch options into slurm.options, and drops what any typed option replaces.
  void add_sbatch_options(const Options& job, const Strings& sbatch) {
    Strings typed = sbatch;
    for (const auto& [key, option] : {std::pair{"nodes", "--nodes"},
                                      {"ranks_per_node", "--ntasks-per-node"},
                                      {"cpus_per_rank", "--cpus-per-task"},
                                      {"gpus_per_node", "--gpus-per-node"},
                                      {"time", "--time"},
                                      {"account", "--account"},
                                      {"partition", "--partition"},
                                      {"lead_s", "--signal"}})
      if (sets_key(typed_, std::string("slurm.") + key)) typed.emplace_back(option);
    // The task count of the last job does not fit another number of nodes or ranks.
    if (submission_ && (slurm::sbatch_value(typed, "nodes") || slurm::sbatch_value(typed, "ntasks-per-node")))
      typed.emplace_back("--ntasks");
    const auto replaced = [&](const std::string& earlier) {
      return std::ranges::any_of(typed,
                                 [&](const std::string& option) { return slurm::replaces(option, earlier); });
    };
    if (replaced("--gpus-per-node") && !sets_key(typed_, "slurm.gpus_per_node"))
      typed_.emplace_back("slurm.gpus_per_node=0");
    Strings options = slurm::single_options(job.texts("options"));
    const bool dropped = !sets_key(typed_, "slurm.options") && std::erase_if(options, replaced) > 0;
    if (dropped || !sbatch.empty())
      typed_.push_back("slurm.options=" + yaml_list(concatenated(options, sbatch)));
  }

  [[nodiscard]] std::string job_name() const {
    if (recipe_) return slurm::folder_name(fs::path(words_["config"].as<std::string>()).stem().string());
    const std::string stored = submission_ ? read_annotation(submission_->text(), kJobNameLabel) : "";
    return slurm::folder_name(stored.empty() ? normal_run().filename().string() : stored);
  }

  [[nodiscard]] slurm::Job job_of(const Config& config) const {
    const Options options = config.section("slurm");
    const auto number = [&](const char* key) { return static_cast<int>(options.integer(key)); };
    slurm::Job job{.name = job_name(),
                   .program = program_path().string(),
                   .snapshot = snapshot_of(config) + annotation(kJobNameLabel, job_name()),
                   .folder = trainer::working_directory(),
                   .run_directory = run_,
                   .settings = set_,
                   .sweep = sweep_of(config),
                   .spare_nodes = number("spare_nodes"),
                   .ranks_per_node = number("ranks_per_node"),
                   .cpus_per_rank = number("cpus_per_rank"),
                   .gpus_per_node = number("gpus_per_node"),
                   .time = options.text("time"),
                   .account = options.text("account"),
                   .partition = options.text("partition"),
                   .options = slurm::single_options(options.texts("options")),
                   .lead_s = number("lead_s"),
                   .setup = options.texts("setup"),
                   .apptainer = job_text(options, "apptainer"),
                   .pyxis = job_text(options, "pyxis"),
                   .mounts = job_mounts(options),
                   .doctor = options.boolean("doctor")};
    slurm::set_nodes(job, options.text("nodes"));
    if (job.ranks_per_node == 0) job.ranks_per_node = slurm::default_ranks_per_node(job);
    slurm::translate_per_gpu_options(job);
    if (job.cpus_per_rank == 0)
      job.cpus_per_rank = slurm::allocation_of(job).gpus_per_node > 0 ? gpu_rank_cores(config) : 1;
    return job;
  }

  /// A member that has started keeps its own config.yaml: its differences from the snapshot join `task`.
  jobs::RequestedRun member_of(const ConfigSource& source, const Config& base, slurm::SweepTask& task) const {
    const std::string directory = run_.empty() ? "" : run_ + "/" + task.folder;
    Strings unswept = set_;
    std::erase_if(unswept, [&](const std::string& assignment) {
      return sets_key(task.settings, assignment.substr(0, assignment.find('=')));
    });
    const Config config = !reload_ && has_started(directory)
                              ? started_run(directory, task.settings).resolve(unswept)
                              : source.resolve(typed_, task.settings);
    const Config launched =
        Config::parse(base.resolved(), "the config", task.settings, trainer::config_schema());
    task.settings = concatenated(task.settings, overrides_between(launched.resolved(), config.resolved()));
    return {config, directory};
  }

  [[nodiscard]] Strings resubmission_notes(const slurm::Job& job) const {
    Strings notes{"resubmitting " + run_ + " with" + typed_options_of(job)};
    if (!submission_)
      notes.emplace_back("the run has no record of an earlier job: check its nodes and time limit");
    if (!recipe_) return notes;
    std::string kept;
    try {
      const std::string recipe = snapshot_of(recipe_->resolve(typed_));
      for (const std::string& setting : overrides_between(recipe, job.snapshot))
        if (!setting.starts_with("slurm."))
          kept += " " + excerpt(setting.substr(0, setting.rfind(" # default")));
    } catch (const Error& error) {
      kept = std::string(" all of them, because the config is invalid (") + error.what() + ")";
    }
    if (!kept.empty())
      notes.push_back("the run keeps its stored settings where the config differs:" + kept +
                      "; change them with --set, or use the current config file with --reload-recipe");
    return notes;
  }

  const cxxopts::ParseResult& words_;
  Strings set_;    ///< --set
  Strings typed_;  ///< the whole command line as overrides
  bool reload_;
  std::string run_;
  std::optional<ConfigSource> recipe_, submission_;
  Strings member_;  ///< the swept values, if the run is one member of `submission_`
};

}  // namespace

jobs::SlurmRequest read_request(const cxxopts::ParseResult& words, const std::vector<std::string>& sbatch) {
  return RequestReader(words).read(sbatch);
}

}  // namespace lockstep::cli
