#include "cli/slurm/slurm_request.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <utility>

#include "cli/config_file.h"
#include "cli/config_source.h"
#include "cli/slurm/slurm_job.h"
#include "cli/slurm/slurm_script.h"
#include "core/config/config_text.h"
#include "core/config/yaml_text.h"
#include "core/excerpt.h"
#include "job/files/run_file_names.h"
#include "slurm/allocation.h"
#include "slurm/sweep.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/external/torch_model.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/effective_settings.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::cli {
namespace {

namespace fs = std::filesystem;
using Strings = std::vector<std::string>;

constexpr const char* kJobNameLabel = "job name";

bool has_entry(const fs::path& directory, const char* name) {
  std::error_code unknown;
  return !directory.empty() && fs::exists(directory / name, unknown);
}

/// Training accepted the run's config.yaml.
bool has_started(const fs::path& run) {
  return has_entry(run, trainer::kConfigFile) &&
         (has_entry(run, trainer::kMetricsFile) || has_entry(run, trainer::kCheckpointsDirectory));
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

/// A recipe that reproduces `config` and its job.
std::string snapshot_of(const Config& config) {
  return trainer::stored_config_text(config) + job_settings_text(config.section("slurm"));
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

void require_effective_sweep(const slurm::SlurmRequest& request) {
  std::vector<Config> variants;
  for (const slurm::RequestedRun& run : request.runs) {
    variants.push_back(run.config.untracked());
    static_cast<void>(trainer::plan_run(variants.back(), {}));
  }
  trainer::require_effect(variants, request.job.sweep.front().settings);
}

/// One core each for the training loop, communication and NCCL's proxy thread, plus those that load data.
int gpu_rank_cores(const Config& config) {
  const std::int64_t workers = trainer::workload_of(config)->needs().loader_processes;
  return 3 + static_cast<int>(std::max(workers, config.section("data").integer("threads")));
}

/// Asynchronous groups, and the transport mpi, send parameters or gradients over MPI, which then needs the
/// fast network.
bool only_nccl_moves_tensors(const slurm::RequestedRun& run) {
  const std::string device = run.config.part_name("device"), transport = run.config.part_name("transport");
  const bool asynchronous =
      run.config.part_name("sync") == "hybrid" && run.config.part("sync").boolean("asynchronous");
  return (device == "auto" || device == "cuda") && (transport == "auto" || transport == "nccl") &&
         !asynchronous && !run.config.part("device", "cuda").boolean("share");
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

  slurm::SlurmRequest read(const Strings& sbatch) {
    const ConfigSource source = base_source();
    add_sbatch_options(source.resolve(typed_).section("slurm"), sbatch, submission_.has_value(), typed_);
    const Config config = source.resolve(typed_);
    const Options options = config.section("slurm");
    refuse_swept_allocation(options);
    slurm::SlurmRequest request{job_of(config), options.text("launcher"), options.text("mpi"), {}, {}};
    for (slurm::SweepTask& task : request.job.sweep) request.runs.push_back(member_of(source, config, task));
    if (!request.runs.empty() && !(submission_ && sweep_has_started())) require_effective_sweep(request);
    if (request.runs.empty()) request.runs.push_back({config, run_});
    const bool all_cores = std::ranges::all_of(request.runs, [&](const slurm::RequestedRun& run) {
      return threads_unset(run.config) && threads_key(run.config) == threads_key(config) &&
             !run.config.section("train").boolean("reproducible");
    });
    if (all_cores && (request.job.divides_cpus || slurm::allocation_of(request.job).cpus_per_rank > 1))
      request.job.threads_key = threads_key(config);
    request.job.mpi_over_tcp = slurm::allocation_of(request.job).gpus_per_node > 0 &&
                               std::ranges::all_of(request.runs, only_nccl_moves_tensors);
    if (submission_ || (!reload_ && has_started(run_))) request.notes = resubmission_notes(request.job);
    return request;
  }

 private:
  /// The last submission of the run, or of the sweep that it belongs to.
  void find_submission() {
    if (has_entry(run_, trainer::kSubmissionFile)) {
      submission_ = ConfigSource::stored(fs::path(run_) / trainer::kSubmissionFile);
      return;
    }
    const fs::path run = normal_run();
    if (!has_entry(run.parent_path(), trainer::kSubmissionFile)) return;
    const ConfigSource sweep = ConfigSource::stored(run.parent_path() / trainer::kSubmissionFile);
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
    ConfigSource source = ConfigSource::stored(run / trainer::kConfigFile);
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

  [[nodiscard]] std::string job_name() const {
    if (recipe_) return slurm::folder_name(fs::path(words_["config"].as<std::string>()).stem().string());
    const std::string stored = submission_ ? read_annotation(submission_->text(), kJobNameLabel) : "";
    return slurm::folder_name(stored.empty() ? normal_run().filename().string() : stored);
  }

  [[nodiscard]] slurm::Job job_of(const Config& config) const {
    slurm::Job job = job_with(config.section("slurm"), [&] { return gpu_rank_cores(config); });
    job.name = job_name();
    job.snapshot = snapshot_of(config) + annotation(kJobNameLabel, job.name);
    job.run_directory = run_;
    job.settings = set_;
    job.python = trainer::workload_of(config)->needs().python.value_or("");
    job.sweep = sweep_of(config);
    return job;
  }

  /// A member that has started keeps its own config.yaml: its differences from the snapshot join `task`.
  slurm::RequestedRun member_of(const ConfigSource& source, const Config& base,
                                slurm::SweepTask& task) const {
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

slurm::SlurmRequest read_request(const cxxopts::ParseResult& words, const std::vector<std::string>& sbatch,
                                 const std::vector<std::string>& script) {
  if (!script.empty() || resubmits_script(words)) return read_script_request(words, sbatch, script);
  reject_script_options(words);
  return RequestReader(words).read(sbatch);
}

}  // namespace lockstep::cli
