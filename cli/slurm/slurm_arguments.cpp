#include "cli/slurm/slurm_arguments.h"

#include <algorithm>

#include "cli/config_file.h"
#include "job/settings/sections.h"
#include "launch/script/script_command.h"
#include "launch/shell_text.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::cli {

std::string slurm_option(const Setting& setting) {
  std::string name(setting.key);
  std::replace(name.begin(), name.end(), '_', '-');
  return name;
}

namespace {

/// Given by their own names, unlike those in a recipe.
bool is_option(const Setting& setting) { return setting.key != "options"; }
/// The letters that sbatch has for the same.
std::string letter_of(const std::string& option) {
  for (const char* known : {"Nnodes", "ttime", "Aaccount", "ppartition"})
    if (option == known + 1) return {*known, ','};
  return "";
}

}  // namespace

cxxopts::Options slurm_usage() {
  cxxopts::Options options(
      "lockstep slurm",
      "Writes or submits a Slurm batch script that trains a config, or runs a PyTorch script with\n"
      "`lockstep run`. The job saves a checkpoint before its time limit, requeues itself and resumes.\n"
      "Options not listed here are passed to sbatch.\n");
  options.positional_help("[SBATCH OPTIONS] CONFIG.yaml | --run-dir RUN | -- SCRIPT.py [ARGUMENT...]");
  auto add = options.add_options();
  add("config", "config file or name of a bundled config; must come first", cxxopts::value<std::string>());
  add("s,set", "override a config setting, e.g. --set train.epochs=20",
      cxxopts::value<std::vector<std::string>>());
  add("submit", "submit the job");
  add("force", "submit even if data, weights or the device are missing on this machine");
  add("reload-recipe",
      "resubmit a run with the current config file or code; with a config or a script, also ignore its "
      "stored "
      "settings and job options");
  add("o,script", "write the script to this file", cxxopts::value<std::string>());
  add("print-runtime", "print the shell code that the templates in slurm/ evaluate, for srun or mpirun",
      cxxopts::value<std::string>());
  add("checkpoints", std::string("for a script: ") + launch::kCheckpointsHelp, cxxopts::value<std::string>());
  add("on-restart", std::string("for a script: ") + launch::kOnRestartHelp, cxxopts::value<std::string>());
  add("start-from", std::string("for a script: ") + launch::kStartFromHelp, cxxopts::value<std::string>());
  add("measure", std::string("for a script: ") + launch::kMeasureHelp, cxxopts::value<std::string>());
  add("freeze", "for a script: on (default) to run the code as it was submitted, or off",
      cxxopts::value<std::string>());
  add("stage", std::string("for a script: ") + launch::kStageHelp, cxxopts::value<std::string>());
  add("stage-python", std::string("for a script: ") + launch::kStagePythonHelp,
      cxxopts::value<std::string>()->implicit_value("true"), "true|false");
  add("python", "for a script: the interpreter (default: python3)", cxxopts::value<std::string>());
  add("cpu-backend",
      "for a script: what serves its Gloo process groups, lockstep or gloo (default: as for run)",
      cxxopts::value<std::string>());
  add("h,help", "show this help");
  for (const Setting& setting : trainer::kSlurmSection) {
    const std::string option = slurm_option(setting);
    if (setting.type == SettingType::texts) {
      if (is_option(setting))
        add(option, std::string(setting.meaning), cxxopts::value<std::vector<std::string>>());
    } else if (setting.type == SettingType::boolean) {
      add(option, std::string(setting.meaning));
    } else {
      add(letter_of(option) + option, std::string(setting.meaning), cxxopts::value<std::string>());
    }
  }
  options.parse_positional({"config"});
  return options;
}

namespace {

/// Returns whether the argument `word`, followed by `next`, is --gpus-per-node TYPE:COUNT. The setting
/// slurm.gpus_per_node is only a count, so this form must be passed on to sbatch.
bool has_gpu_type(const std::string& word, const std::string& next) {
  const std::string option = "--gpus-per-node";
  const std::string value = word == option ? next : word.starts_with(option + "=") ? word : "";
  return value.contains(':');
}

/// Whether `word`, which follows `--`, begins a script's command line. After a config, -m is sbatch's.
bool begins_script(const std::string& word, bool has_config) {
  return !word.starts_with('-') || (!has_config && (word == "-m" || word == "--module"));
}

}  // namespace

SlurmArguments split_slurm_arguments(const std::vector<std::string>& arguments) {
  const cxxopts::Options usage = slurm_usage();
  SlurmArguments words;
  bool value_of_sbatch = false, has_config = false;
  for (std::size_t i = 0; i < arguments.size(); ++i) {
    const std::string& word = arguments[i];
    if (word == "--") {
      if (i + 1 < arguments.size() && begins_script(arguments[i + 1], has_config)) {
        words.script.assign(arguments.begin() + static_cast<std::ptrdiff_t>(i + 1), arguments.end());
        break;
      }
      value_of_sbatch = false;
      continue;
    }
    if (word.size() < 2 || word[0] != '-') {
      has_config = has_config || (i > 0 && !value_of_sbatch);
      if (value_of_sbatch)
        words.sbatch.back() += ' ' + launch::sbatch_quote(word);
      else
        words.ours.push_back(word);
      value_of_sbatch = false;
      continue;
    }
    const auto option = find_option(usage, word);
    const bool ours = option && option->name != "config" &&
                      !has_gpu_type(word, i + 1 < arguments.size() ? arguments[i + 1] : "");
    value_of_sbatch = !ours && !word.contains('=');
    (ours ? words.ours : words.sbatch).push_back(ours ? word : launch::sbatch_quote(word));
    if (ours && option->value_follows && i + 1 < arguments.size()) words.ours.push_back(arguments[++i]);
  }
  return words;
}

}  // namespace lockstep::cli
