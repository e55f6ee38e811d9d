#include "cli/scale/scale_nodes.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cstdlib>

#include "cli/config_file.h"
#include "cli/scale/scale_arguments.h"
#include "cli/scale/scale_script.h"
#include "cli/slurm/slurm_arguments.h"
#include "cli/slurm/slurm_request.h"
#include "launch/shell_text.h"
#include "slurm/allocation.h"
#include "slurm/sbatch_options.h"
#include "slurm/submission/submission.h"

namespace lockstep::cli {

namespace {

using ArgumentList = std::vector<std::string>;

/// An option of scale_usage() on the command line.
struct OwnOption {
  std::string name;
  ArgumentList arguments;  ///< as typed, with its value
  bool shared = false;     ///< `lockstep slurm` reads it too
};

struct SplitCommand {
  std::vector<OwnOption> own;
  ArgumentList slurm;  ///< everything else, and the options that both commands read
  ArgumentList script;
  int end = 0;  ///< of the options, as an index into argv
  [[nodiscard]] bool has(const std::string& name) const {
    return std::ranges::count(own, name, &OwnOption::name) > 0;
  }
};

/// `lockstep slurm` knows no batch size or target of a script, so only the study reads those settings.
bool is_shared_option(const OwnOption& option, bool of_script) {
  if (option.name != "set") return option.name == "launcher" || option.name == "ranks-per-node";
  const std::string& last = option.arguments.back();
  for (const std::string prefix : {"", "--set=", "-s"})
    if (of_script && (last.starts_with(prefix + "batch.") || last.starts_with(prefix + "train.until")))
      return false;
  return true;
}

SplitCommand split_scale_command(const Context& context, bool of_script) {
  const cxxopts::Options usage = scale_usage();
  SplitCommand split{.end = context.argc()};
  for (int i = 0; i < context.argc(); ++i) {
    const std::string word = context.argv()[i];
    if (word == "--") {
      ArgumentList rest(context.argv() + i + 1, context.argv() + context.argc());
      if (is_script_command(rest) || (!rest.empty() && (split.has("python") || split.has("cpu-backend")))) {
        split.script = std::move(rest);
        split.end = i;
        break;
      }
    }
    const auto found = find_option(usage, word);
    if (!found) {
      split.slurm.push_back(word);
      continue;
    }
    OwnOption option{found->name, {word}};
    if (found->value_follows && i + 1 < context.argc()) option.arguments.emplace_back(context.argv()[++i]);
    option.shared = is_shared_option(option, of_script);
    if (option.shared)
      split.slurm.insert(split.slurm.end(), option.arguments.begin(), option.arguments.end());
    split.own.push_back(option);
  }
  return split;
}

void refuse_unsupported(const cxxopts::ParseResult& job_words) {
  for (const auto& [option, hint] : {std::pair{"array", "compare settings with --sweep"},
                                     {"run-dir", "choose the directory of the study with --output"},
                                     {"reload-recipe", "a changed config needs a new --output directory"},
                                     {"checkpoints", "pass {run_dir} to the script as its output directory"},
                                     {"spare-nodes", "after a node failure, submit the study again"},
                                     {"doctor", "run `lockstep doctor` separately"}})
    if (job_words.count(option) > 0)
      throw Error(Fault::config, std::string("--") + option + " does not apply to a scaling study", hint);
}

/// Inside an allocation, options that describe a job would be ignored.
void refuse_job_options(const cxxopts::ParseResult& job_words, const ArgumentList& sbatch) {
  std::string option = sbatch.empty() ? "" : sbatch.front();
  for (const auto& given : job_words.arguments())
    if (const std::string& name = given.key();
        name != "config" && name != "set" && name != "launcher" && name != "ranks-per-node" && name != "mpi")
      option = "--" + name;
  if (!option.empty())
    throw Error(Fault::config,
                "'" + option + "' is not an option of a study that runs in the current allocation",
                "remove it, or add --submit or --dry-run for separate jobs");
}

int allocated_gpus_per_node() {
  for (const auto& [variable, option] : {std::pair{"SLURM_GPUS_PER_NODE", "--gpus-per-node="},
                                         {"SLURM_GPUS_ON_NODE", "--gpus-per-node="},
                                         {"SLURM_GPUS", "--gpus="}}) {
    const char* const value = environment_variable(variable);
    if (value == nullptr) continue;
    slurm::Job job;
    job.nodes = std::max(1, slurm_count("SLURM_JOB_NUM_NODES"));
    job.options = {option + launch::sbatch_quote(value)};
    return slurm::allocation_of(job).gpus_per_node;
  }
  return 0;
}

/// The allocation's tasks per node, else slurm.ranks_per_node, else one per GPU as far as the cores suffice.
int allocated_ranks_per_node(const slurm::SlurmRequest& request) {
  const int gpus = allocated_gpus_per_node(), cores = slurm_count("SLURM_JOB_CPUS_PER_NODE");
  int ranks = slurm_count("SLURM_NTASKS_PER_NODE");
  if (ranks <= 0) ranks = slurm_count("SLURM_NTASKS") / std::max(1, slurm_count("SLURM_JOB_NUM_NODES"));
  if (ranks <= 0 && request.runs.front().config.section("slurm").integer("ranks_per_node") == 0)
    ranks = cores > 0 ? std::min(gpus, cores / std::max(1, slurm_count("SLURM_CPUS_PER_TASK"))) : gpus;
  if (ranks <= 0) ranks = slurm::allocation_of(request.job).ranks_per_node;
  if (ranks < gpus)
    slurm::print_warning(fmt::format(
        "the study uses {} of the {} GPUs per node: allocate one task per GPU with --ntasks-per-node", ranks,
        gpus));
  return ranks;
}

void require_allocated(int nodes) {
  const int allocated = slurm_count("SLURM_JOB_NUM_NODES");
  if (nodes > allocated)
    throw Error(Fault::config,
                fmt::format("--nodes asks for {} nodes, but this allocation has {}", nodes, allocated),
                "choose fewer nodes, or add --submit to run the study as separate jobs");
}

/// What `lockstep slurm` would submit on `nodes` nodes.
slurm::SlurmRequest slurm_request_for(const SlurmArguments& arguments, int nodes) {
  ArgumentList ours =
      scaling::with_settings(arguments.ours, {"slurm.array=[]", "slurm.spare_nodes=0", "slurm.run_dir=''"});
  ours.push_back("--nodes=" + std::to_string(nodes));
  slurm::SlurmRequest request =
      read_request(*parse_arguments(slurm_usage(), ours), arguments.sbatch, arguments.script);
  slurm::Job asked;  // the job as requested, before --gpus was converted
  asked.options = slurm::single_options(request.runs.front().config.section("slurm").texts("options"));
  for (const std::string name : {"ntasks", "gpus", "nodelist"})
    if (name == "gpus" ? !slurm::effective_value(asked, name).empty()
                       : slurm::sbatch_value(asked.options, name).has_value())
      throw Error(Fault::config, "the sbatch option --" + name + " does not fit jobs of different sizes",
                  "use --ranks-per-node, --gpus-per-node, --constraint or --exclude");
  return request;
}

/// The options that each job repeats. It gets the config and the shared settings from its batch script.
ArgumentList arguments_for_jobs(const SplitCommand& split) {
  ArgumentList arguments;
  for (const OwnOption& option : split.own)
    if (!(option.name == "set" && option.shared) && option.name != "submit" && option.name != "dry-run" &&
        option.name != "config")
      arguments.insert(arguments.end(), option.arguments.begin(), option.arguments.end());
  return arguments;
}

std::optional<ScaleRequest> read_node_request(const SplitCommand& split) {
  ArgumentList own{split.slurm.front()};
  for (const OwnOption& option : split.own)
    own.insert(own.end(), option.arguments.begin(), option.arguments.end());
  const auto typed = parse_arguments(scale_usage(), own);
  if (!typed) return std::nullopt;
  if (split.has("ranks"))
    throw Error(Fault::config, "--nodes and --ranks cannot be combined", "use --nodes with --ranks-per-node");
  SlurmArguments slurm = split_slurm_arguments(split.slurm);
  slurm.ours.insert(slurm.ours.end(), slurm.script.begin(), slurm.script.end());  // a config after `--`
  slurm.script = split.script;
  if (split.has("config")) slurm.ours.push_back((*typed)["config"].as<std::string>());
  ScaleRequest request{
      .script = split.script,
      .jobs = {.nodes = parse_rank_counts("--nodes", (*typed)["nodes"].as<std::string>(), 65536),
               .request_for = [slurm](int nodes) { return slurm_request_for(slurm, nodes); },
               .sbatch = slurm.sbatch,
               .submit = split.has("submit"),
               .dry_run = split.has("dry-run")}};
  const cxxopts::ParseResult job_words = *parse_arguments(slurm_usage(), slurm.ours);
  refuse_unsupported(job_words);
  const slurm::SlurmRequest largest = slurm_request_for(slurm, request.jobs.nodes.back());
  const slurm::Allocation allocation = slurm::allocation_of(largest.job);
  request.jobs.ranks_per_node = allocation.ranks_per_node;
  request.launcher = launcher_of(largest);
  request.as_jobs = split.has("submit") || split.has("dry-run") || !read_slurm_job();
  request.jobs.force = job_words.count("force") > 0;
  if (job_words.count("script") > 0) request.jobs.script_directory = path_word(job_words, "script");
  if (request.as_jobs) {  // the config must be the one that the jobs will see
    ::unsetenv("SLURM_CPUS_PER_TASK");
    if (!largest.job.threads_key.empty())
      own.insert(own.end(),
                 {"--set", fmt::format("{}={}", largest.job.threads_key, allocation.cpus_per_rank)});
  } else {
    refuse_job_options(job_words, slurm.sbatch);
    require_allocated(split.has("only-nodes") ? (*typed)["only-nodes"].as<int>() : request.jobs.nodes.back());
    if (!split.has("ranks-per-node")) request.jobs.ranks_per_node = allocated_ranks_per_node(largest);
  }
  std::vector<std::int64_t> ranks;
  for (const std::int64_t nodes : request.jobs.nodes) ranks.push_back(nodes * request.jobs.ranks_per_node);
  const bool srun = request.launcher.kind == launch::JobLauncher::Kind::srun;
  own.insert(own.end(), {fmt::format("--ranks={}", fmt::join(ranks, ",")),
                         srun ? "--launcher=srun" : "--launcher=mpirun"});
  if (split.script.empty()) own.push_back("--config=" + job_words["config"].as<std::string>());
  request.words = *parse_arguments(scale_usage(), own);
  request.jobs.arguments = arguments_for_jobs(split);
  request.jobs.arguments.emplace_back(srun ? "--launcher=srun" : "--launcher=mpirun");
  return request;
}

}  // namespace

std::optional<ScaleRequest> read_scale_request(const Context& context) {
  SplitCommand split = split_scale_command(context, false);
  if (!split.script.empty()) split = split_scale_command(context, true);
  if (split.has("nodes")) return read_node_request(split);
  for (const std::string option : {"submit", "dry-run", "only-nodes"})
    if (split.has(option) && !split.has("help"))
      throw Error(Fault::config, "--" + option + " needs node counts", "add them, e.g. --nodes 1,2,4");
  const auto words = parse_words(scale_usage(), Context(split.end, context.argv()));
  if (!words) return std::nullopt;
  keep_threads_equal(*words);
  return ScaleRequest{*words, split.script};
}

void place_on_nodes(const ScaleRequest& request, scaling::Rounds& rounds) {
  if (request.jobs.nodes.empty()) return;
  const cxxopts::ParseResult& words = request.words;
  scaling::RankLauncher& starter = rounds.launcher;
  starter.fills_nodes = true;
  starter.ranks_per_node = request.jobs.ranks_per_node;
  rounds.local_only = false;
  const bool srun = request.launcher.kind == launch::JobLauncher::Kind::srun;
  if (!srun || request.launcher.mpi_is_set) starter.launcher = request.launcher;
  if (!srun) starter.cores_per_rank = std::max(1, slurm_count("SLURM_CPUS_PER_TASK"));
  if (words.count("container") > 0) {
    const auto& container = words["container"].as<ArgumentList>();
    const auto command =
        std::ranges::find_if(container, [](const auto& each) { return !each.starts_with('-'); });
    starter.options.insert(starter.options.end(), container.begin(), command);
    if (command != container.end()) starter.command.assign(command, container.end());
  }
  if (words.count("only-nodes") == 0) return;
  constexpr double kNoBudgetMinutes = 1e6;  // the time limit ends the job
  rounds.only_ranks = words["only-nodes"].as<int>() * request.jobs.ranks_per_node;
  if (words.count("minutes") == 0) rounds.minutes = kNoBudgetMinutes;
}

}  // namespace lockstep::cli
