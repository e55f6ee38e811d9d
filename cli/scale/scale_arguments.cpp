#include "cli/scale/scale_arguments.h"

#include <algorithm>
#include <cstdlib>
#include <set>
#include <sstream>

#include "analysis/scaling/choice.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "comm/link_text.h"
#include "comm/worlds.h"
#include "core/config/setting_value.h"
#include "core/excerpt.h"
#include "launch/launcher.h"
#include "slurm/sweep.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::cli {

namespace {

using scaling::Mode;

constexpr std::int64_t kMostStudyRanks = 10'000'000;  // more than the largest machines have

std::string text_of(const cxxopts::ParseResult& words, const std::string& name) {
  return words[name].as<std::string>();
}

std::vector<Mode> modes_of(const std::string& name) {
  if (name == "both") return {Mode::strong, Mode::weak};
  if (name == "strong") return {Mode::strong};
  if (name == "weak") return {Mode::weak};
  throw unknown_name("mode", name, {"strong", "weak", "both"});
}

bool has_option(const std::vector<std::string>& options, std::initializer_list<const char*> names) {
  return std::ranges::find_first_of(options, names, [](const std::string& option, const char* name) {
           return option.starts_with(name);
         }) != options.end();
}

/// Adds what `srun` needs, unless the user gave it.
void complete_srun(scaling::RankLauncher& srun) {
  const std::vector<std::string>& options = srun.options;
  // By default it would spread even a few ranks over all nodes.
  if (!has_option(options, {"-N", "--nodes", "-w", "--nodelist", "--ntasks-per-node"}))
    srun.ranks_per_node = slurm_count("SLURM_NTASKS_PER_NODE");
  srun.launcher =
      has_option(options, {"--mpi"})
          ? launch::JobLauncher{.mpi = ""}
          : launch::choose_launcher(launch::inspect_mpi_site(comm::mpi_library()), "srun", "auto");
  // Since Slurm 22.05, it does not inherit this from the job.
  if (!has_option(options, {"-c", "--cpus-per-task"}))
    srun.cores_per_rank = slurm_count("SLURM_CPUS_PER_TASK");
}

scaling::RankLauncher starter_of(const cxxopts::ParseResult& words) {
  const std::string launcher = text_of(words, "launcher");
  if (launcher != "mpirun" && launcher != "srun")
    throw unknown_name("launcher", launcher, {"mpirun", "srun"});
  scaling::RankLauncher starter{.launcher = launch::own_mpirun(comm::mpi_library()),
                                .command = {program_path()}};
  std::istringstream options(text_of(words, "launcher-options"));
  for (std::string word; options >> word;) starter.options.push_back(word);
  if (launcher == "srun") complete_srun(starter);
  return starter;
}

void add_forecast_options(cxxopts::Options& options) {
  options.add_options()  //
      ("forecast", "also extrapolate the measurements to these rank counts, e.g. 64,1024",
       cxxopts::value<std::string>()->default_value(""))  //
      ("link",
       "forecast only: inter-node bandwidth and latency, per node (default: as measured; 100Gbit,2us if the "
       "study has one node). To simulate a link in the launches, use --set debug.link=1Gbit,50us",
       cxxopts::value<std::string>())  //
      ("ranks-per-node",
       "ranks per node, which share its network link: with --nodes for the launches, and for the forecast "
       "(default: as in the study)",
       cxxopts::value<int>());
}

void add_launch_options(cxxopts::Options& options) {
  options.add_options()  //
      ("choose",
       "find the compressor or rule that reaches the loss of the uncompressed run soonest. GAP is the "
       "largest "
       "acceptable gap in the loss (default: 0.02). With --sweep, its values are the candidates",
       cxxopts::value<std::string>()->implicit_value(""), "GAP")  //
      ("repeat", "launches per configuration; --choose takes 2",
       cxxopts::value<int>()->default_value("5"))  //
      ("steps", "timed steps per launch, at least 30; without it, a launch also covers two of sync.period",
       cxxopts::value<int>()->default_value("60"))  //
      ("minutes",
       "time budget in minutes. Every configuration runs at least once, even over budget. With 0, only "
       "existing results are reported. With --submit it applies to each job, and the default is the time "
       "limit",
       cxxopts::value<double>()->default_value("4"))  //
      ("seeds",
       "with train.until: trainings to the target per configuration, each with another seed; a "
       "recommendation needs 3. --choose takes up to 5",
       cxxopts::value<int>()->default_value("1"))                                               //
      ("timing-only", "with train.until: measure only throughput; do not train to the target")  //
      ("min-efficiency", "the report names the largest size that keeps this efficiency (default: 0.8)",
       cxxopts::value<double>())  //
      ("launcher", "MPI launcher: mpirun or srun; with --nodes, the default is that of `lockstep slurm`",
       cxxopts::value<std::string>()->default_value("mpirun"))  //
      ("launcher-options", "extra launcher arguments, e.g. \"--hostfile hosts\"",
       cxxopts::value<std::string>()->default_value(""))  //
      ("output", "output directory (default: runs/CONFIG-scaling, or runs/CONFIG-choice)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("h,help", "show this help");
}

void add_node_options(cxxopts::Options& options) {
  options.add_options("Slurm")  //
      ("N,nodes",
       "node counts instead of --ranks, e.g. 1,2,4,8. Inside an allocation the study runs there; otherwise "
       "its jobs and their cost are printed. Takes the options of `lockstep slurm` and sbatch, such as "
       "--ranks-per-node, --gpus-per-node, --time (per job) and --wait",
       cxxopts::value<std::string>())                                            //
      ("submit", "submit one job per node count that still lacks measurements")  //
      ("dry-run", "print the jobs and their cost, even inside an allocation");
  options.add_options("Batch script (internal)")                                                          //
      ("only-nodes", "measure only this one of the node counts", cxxopts::value<int>())                   //
      ("study-name", "name of the config that the snapshot was taken of", cxxopts::value<std::string>())  //
      ("container", "one launcher option or argument that starts lockstep in the container",
       cxxopts::value<std::vector<std::string>>());
}

/// The mode gives each point its batch.
void refuse_batches(const std::vector<std::string>& settings) {
  for (const std::string& setting : settings)
    if (setting.starts_with("slurm.") || setting.starts_with("train.until"))
      throw Error(Fault::config, "--sweep cannot vary job options or the target: " + excerpt(setting),
                  "give node counts with --nodes; otherwise run a separate study for each value");
  for (const std::string& setting : settings)
    if (setting.starts_with("batch.global=") || setting.starts_with("batch.per_rank="))
      throw Error(Fault::config, "--sweep cannot vary the batch size: " + excerpt(setting),
                  "run a separate study for each batch size: --set " + excerpt(setting) + " --output DIR");
}

}  // namespace

int slurm_count(const char* variable) {
  const char* const value = environment_variable(variable);
  return value == nullptr ? 0 : static_cast<int>(std::strtol(value, nullptr, 10));
}

cxxopts::Options scale_usage() {
  cxxopts::Options options(
      "lockstep scale",
      "Runs a scaling study: trains briefly at each rank count, in several interleaved rounds,\n"
      "and writes a report. With --set train.until.loss=X, it also trains each configuration to that\n"
      "target. Run the same command again to resume an interrupted study.\n\n"
      "A script after `--` is launched with `lockstep run`. Its arguments may contain {batch} (per rank)\n"
      "or {global_batch}, with --set batch.per_rank=N or batch.global=N; {ranks}, {nodes},\n"
      "{ranks_per_node}, {seed}; and {run_dir}, an empty directory for each launch.\n");
  options.positional_help("CONFIG.yaml | -- SCRIPT.py [ARGUMENT...]").show_positional_help();
  options.add_options()                                                                     //
      ("config", "config file or name of a bundled config", cxxopts::value<std::string>())  //
      ("n,ranks", "rank counts, e.g. 1,2,4; the smallest is the baseline",
       cxxopts::value<std::string>()->default_value("1,2"))  //
      ("mode",
       "scaling mode: strong (fixed global batch size), weak (fixed batch size per rank) or both (default: "
       "strong if the config sets batch.global, otherwise weak)",
       cxxopts::value<std::string>())  //
      ("sweep",
       "also compare values of a setting, e.g. --sweep allreduce.name=ring,shared, or of a placeholder "
       "{NAME} in a script's command",
       cxxopts::value<std::vector<std::string>>())  //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>());
  add_forecast_options(options);
  add_launch_options(options);
  add_node_options(options);
  add_python_option(options, "Script");
  options.add_options("Script")  //
      ("cpu-backend", "what serves the script's Gloo process groups: lockstep or gloo",
       cxxopts::value<std::string>()->default_value("lockstep"));
  options.parse_positional({"config"});
  return options;
}

scaling::Rounds rounds_of(const cxxopts::ParseResult& words, const std::string& name) {
  scaling::Rounds rounds{.launcher = starter_of(words),
                         .folder = path_word(words, "output"),
                         .steps = steps_of(words),
                         .repeat = words["repeat"].as<int>(),
                         .minutes = words["minutes"].as<double>()};
  const bool chooses = words.count("choose") > 0;
  if (rounds.folder.empty())
    rounds.folder = "runs/" + slurm::folder_name(name) + (chooses ? "-choice" : "-scaling");
  if (chooses && words.count("repeat") == 0) rounds.repeat = 2;
  rounds.local_only =
      text_of(words, "launcher") != "srun" && text_of(words, "launcher-options").empty() && !read_slurm_job();
  rounds.seeds = chooses && words.count("seeds") == 0 ? scaling::kMostChoiceSeeds : words["seeds"].as<int>();
  if (rounds.seeds < 1)
    throw Error(Fault::config, "--seeds must be at least 1", "use --timing-only for no training");
  if (rounds.repeat > 0) return rounds;
  throw Error(Fault::config, "--repeat must be at least 1", "omit it to use the default of 5");
}

void limit_trainings(const cxxopts::ParseResult& words, const scaling::Study& study,
                     scaling::Rounds& rounds) {
  if (study.chooses) return;
  if (study.target.empty() && words.count("seeds") > 0)
    throw Error(Fault::config, "--seeds needs a target to train to",
                study.script ? "set one, such as --set train.until.loss=0.5"
                             : "set one, such as --set train.until.accuracy=0.9");
  if (study.target.empty() || words.count("timing-only") > 0) rounds.seeds = 0;
}

std::string launcher_text(const cxxopts::ParseResult& words) {
  std::string text = text_of(words, "launcher");
  std::istringstream options(text_of(words, "launcher-options"));
  for (std::string word; options >> word;) text += ' ' + word;
  return text;
}

std::optional<double> min_efficiency_of(const cxxopts::ParseResult& words) {
  if (words.count("min-efficiency") == 0) return std::nullopt;
  const double least = words["min-efficiency"].as<double>();
  if (least > 0 && least <= 1) return least;
  throw Error(Fault::config, "--min-efficiency must be above 0 and at most 1",
              "give a fraction, such as 0.7");
}

int steps_of(const cxxopts::ParseResult& words) {
  const int steps = words["steps"].as<int>();
  if (steps >= scaling::kFewestSteps) return steps;
  throw Error(Fault::config, "--steps must be at least " + std::to_string(scaling::kFewestSteps),
              "omit it to use the default of 60");
}

std::vector<int> parse_rank_counts(const std::string& option, const std::string& text, std::int64_t most) {
  const auto given = read_integers("[" + text + "]").value_or(std::vector<std::int64_t>{});
  std::set<int> ranks;
  for (const std::int64_t each : given)
    if (each > 0 && each <= most) ranks.insert(static_cast<int>(each));
  if (!given.empty() && ranks.size() == given.size()) return {ranks.begin(), ranks.end()};
  throw Error(Fault::config,
              option + " " + excerpt(text) + " is not a valid list of " +
                  (option == "--nodes" ? "node" : "rank") + " counts",
              "use distinct positive integers, e.g. " + option + " 1,2,4");
}

scaling::ForecastRequest parse_forecast_request(const cxxopts::ParseResult& words) {
  scaling::ForecastRequest request{
      .link = forecast::kAssumedLink,
      .config_with = [&words](const auto& overrides) { return load_config(words, overrides); }};
  const std::string ranks = words["forecast"].as<std::string>();
  if (ranks.empty()) return request;
  request.ranks = parse_rank_counts("--forecast", ranks, 100'000);
  if (words.count("link") > 0) {
    request.link = words["link"].as<std::string>();
    request.overrides.across = comm::parse_link(request.link);
  }
  if (words.count("ranks-per-node") > 0) request.overrides.ranks_per_node = words["ranks-per-node"].as<int>();
  if (request.overrides.ranks_per_node.value_or(1) > 0) return request;
  throw Error(Fault::config, "--ranks-per-node must be at least 1",
              "omit it to use the ranks per node of the study");
}

void keep_threads_equal(const cxxopts::ParseResult& words) {
  const int most = parse_rank_counts("--ranks", text_of(words, "ranks"), kMostStudyRanks).back();
  const Launch launch = read_launch();
  if (text_of(words, "launcher") == "mpirun" && most > std::max(launch.ranks, launch.allocated_tasks))
    ::unsetenv("SLURM_CPUS_PER_TASK");
}

scaling::Wanted wanted_sizes(const cxxopts::ParseResult& words, bool strong_by_default) {
  scaling::Wanted wanted{.ranks = parse_rank_counts("--ranks", text_of(words, "ranks"), kMostStudyRanks)};
  wanted.modes = modes_of(words.count("mode") > 0 ? text_of(words, "mode")
                          : strong_by_default     ? "strong"
                                                  : "weak");
  if (words.count("sweep") == 0) return wanted;
  for (const slurm::SweepTask& task : slurm::sweep_tasks(words["sweep"].as<std::vector<std::string>>())) {
    refuse_batches(task.settings);
    wanted.settings.push_back(task.settings);
  }
  return wanted;
}

scaling::Wanted wanted_of(const cxxopts::ParseResult& words, const Config& config) {
  const Options batch = config.section("batch");
  const std::int64_t global = batch.integer("global");
  scaling::Wanted wanted = wanted_sizes(words, global > 0);
  wanted.servers = trainer::sync_options(config, wanted.ranks.back()).traits.server_ranks;
  wanted.batch = global > 0 ? global : batch.integer("per_rank") * wanted.workers(wanted.ranks.front());
  return wanted;
}

}  // namespace lockstep::cli
