#include "cli/slurm/slurm_job.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "cli/config_source.h"
#include "cli/installation.h"
#include "cli/slurm/slurm_arguments.h"
#include "core/config/yaml_text.h"
#include "job/settings/sections.h"
#include "launch/shell_text.h"
#include "slurm/allocation.h"
#include "slurm/sbatch_options.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::cli {
namespace {

namespace fs = std::filesystem;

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
  const bool is_file = fs::is_regular_file(text, unknown) || text.starts_with('.') ||
                       (!text.contains(':') && (key == "apptainer" || text.ends_with(".sqsh")));
  return is_file ? absolute_container_path(text) : text;
}

std::vector<std::string> job_mounts(const Options& job) {
  std::vector<std::string> mounts = job.texts("mounts");
  std::ranges::transform(mounts, mounts.begin(), absolute_container_path);
  return mounts;
}

}  // namespace

std::vector<std::string> concatenated(std::vector<std::string> first,
                                      const std::vector<std::string>& second) {
  first.insert(first.end(), second.begin(), second.end());
  return first;
}

std::string yaml_list(const std::vector<std::string>& items) {
  YamlValue list{YamlForm::list, {}};
  for (const std::string& item : items) list.items.push_back({item, true});
  return to_text(list);
}

std::vector<std::string> typed_job_settings(const cxxopts::ParseResult& words) {
  std::vector<std::string> overrides;
  for (const Setting& setting : trainer::kSlurmSection) {
    const std::string option = slurm_option(setting);
    if (words.count(option) == 0) continue;
    std::string value;
    if (setting.type == SettingType::texts)
      value = yaml_list(words[option].as<std::vector<std::string>>());
    else if (setting.type == SettingType::boolean)
      value = words[option].as<bool>() ? "true" : "false";
    else
      value = words[option].as<std::string>();
    if (setting.type == SettingType::text) value = to_text(YamlScalar{value, true});
    overrides.push_back("slurm." + std::string(setting.key) + "=" + value);
  }
  return overrides;
}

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

std::string job_settings_text(const Options& job) {
  std::string text;
  for (const Setting& setting : trainer::kSlurmSection) {
    if (!job.given(setting.key) || setting.key == "run_dir") continue;
    text += "slurm." + std::string(setting.key) + ": ";
    if (setting.type == SettingType::texts) {
      std::vector<std::string> items = setting.key == "mounts" ? job_mounts(job) : job.texts(setting.key);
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

void add_sbatch_options(const Options& job, const std::vector<std::string>& sbatch, bool resubmits,
                        std::vector<std::string>& typed) {
  std::vector<std::string> given = sbatch;
  for (const auto& [key, option] : {std::pair{"nodes", "--nodes"},
                                    {"ranks_per_node", "--ntasks-per-node"},
                                    {"cpus_per_rank", "--cpus-per-task"},
                                    {"gpus_per_node", "--gpus-per-node"},
                                    {"time", "--time"},
                                    {"account", "--account"},
                                    {"partition", "--partition"},
                                    {"lead_s", "--signal"}})
    if (sets_key(typed, std::string("slurm.") + key)) given.emplace_back(option);
  // The task count of the last job does not fit another number of nodes or ranks.
  if (resubmits && (slurm::sbatch_value(given, "nodes") || slurm::sbatch_value(given, "ntasks-per-node")))
    given.emplace_back("--ntasks");
  const auto replaced = [&](const std::string& earlier) {
    return std::ranges::any_of(given,
                               [&](const std::string& option) { return slurm::replaces(option, earlier); });
  };
  if (replaced("--gpus-per-node") && !sets_key(typed, "slurm.gpus_per_node"))
    typed.emplace_back("slurm.gpus_per_node=0");
  std::vector<std::string> options = slurm::single_options(job.texts("options"));
  const bool dropped = !sets_key(typed, "slurm.options") && std::erase_if(options, replaced) > 0;
  if (dropped || !sbatch.empty())
    typed.push_back("slurm.options=" + yaml_list(concatenated(options, sbatch)));
}

slurm::Job job_with(const Options& options, const std::function<int()>& gpu_cores) {
  const auto number = [&](const char* key) { return static_cast<int>(options.integer(key)); };
  slurm::Job job{.name = {},
                 .program = program_path().string(),
                 .folder = trainer::working_directory(),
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
                 .container_command = options.text("container_command"),
                 .mounts = job_mounts(options),
                 .doctor = options.boolean("doctor")};
  for (const std::string& text : options.texts("srun_options"))
    job.srun_options = concatenated(job.srun_options, launch::split_at_blanks(text, "--srun-options"));
  const bool has_nodes = options.given("nodes") || slurm::sbatch_value(job.options, "nodes");
  slurm::set_nodes(job, has_nodes ? options.text("nodes") : std::to_string(slurm::default_nodes(job)));
  if (job.ranks_per_node == 0) job.ranks_per_node = slurm::default_ranks_per_node(job);
  slurm::translate_per_gpu_options(job);
  if (job.cpus_per_rank > 0) return job;
  job.divides_cpus = !slurm::sbatch_value(job.options, "cpus-per-task");
  const bool has_gpus = slurm::allocation_of(job).gpus_per_node > 0;
  job.cpus_per_rank = has_gpus ? slurm::default_cpus_per_rank(job, gpu_cores()) : 1;
  return job;
}

}  // namespace lockstep::cli
