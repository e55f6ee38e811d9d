// lockstep train CONFIG.yaml [--set key=value]... [--run-dir DIR] [--resume] [--dry-run]
#include <chrono>
#include <cstdio>
#include <cxxopts.hpp>
#include <filesystem>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "comm/collectives.h"
#include "comm/flight_records.h"
#include "comm/worlds.h"
#include "core/system/log.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/builtin/workload.h"
#include "trainer/files/run_lock.h"
#include "trainer/metric/target.h"
#include "trainer/report/sinks.h"
#include "trainer/run/diagnose.h"
#include "trainer/run/outcome_file.h"
#include "trainer/run/resume.h"
#include "trainer/run/signals.h"
#include "trainer/run/time_limit.h"
#include "trainer/setup/input_paths.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"

namespace lockstep::programs {

namespace {

cxxopts::Options train_usage() {
  cxxopts::Options options(
      "lockstep train",
      "Trains the model defined by a config file, in one process or under mpirun / srun.\n"
      "See docs/settings.md for all settings.\n");
  options.positional_help("CONFIG.yaml | MODEL.py").show_positional_help();
  options.add_options()  //
      ("config",
       "config file, Python file with a PyTorch model, or name of a bundled recipe, e.g. quickstart; "
       "optional with --resume",
       cxxopts::value<std::string>())  //
      ("s,set", "override a config setting, e.g. --set optimizer.name=adamw",
       cxxopts::value<std::vector<std::string>>())  //
      ("run-dir", "directory for logs and checkpoints (default: runs/<config>-<number>)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("steps",
       "train for only this many steps, as a quick test; shortens learning rate warm-up and evaluation to "
       "match",
       cxxopts::value<std::int64_t>())                                                                   //
      ("resume", "resume from the latest checkpoint in --run-dir")                                       //
      ("dry-run", "print the operations, parameters, memory use and gradient buckets without training")  //
      ("h,help", "show this help");
  options.parse_positional({"config"});
  return options;
}

/// Rank 0 speaks when all steps were done before, or the target was reached: a resumed run would add nothing,
/// and its summary would tell less. So a chain of jobs may go on resuming.
bool nothing_left(comm::Control& control, const std::string& directory, const Config& config,
                  const trainer::BatchPlan& plan) {
  const std::string target = trainer::Target(config.section("train.until")).text();
  const bool first = control.rank() == 0;
  const std::int64_t done = first ? trainer::done_after(directory) : -1;
  const bool reached = first && !target.empty() && trainer::reached_by(directory) == target;
  if (control.maximum(done >= plan.steps || reached ? 1 : 0) == 0) return false;
  if (!first) return true;
  trainer::Outcome before;
  before.end.status = "done";
  trainer::write_outcome(directory, before, {});
  if (const std::string unseen = trainer::unseen_text(config, directory, plan); !reached && !unseen.empty())
    std::printf("note     %s\n", unseen.c_str());
  std::printf("the run in %s is already done after %lld steps%s: nothing to do\n", directory.c_str(),
              static_cast<long long>(done), reached ? (" and reached " + target).c_str() : "");
  return true;
}

/// The run directory that rank 0 made and claimed, known to all.
std::string agree_on_directory(comm::Control& control, const Config& config,
                               const cxxopts::ParseResult& words, trainer::RunLock& claim) {
  std::string directory;
  if (control.rank() == 0) {
    const std::string name = std::filesystem::path(config_word(words)).stem().string();
    directory = trainer::make_run_directory(path_word(words, "run-dir"), name, words.count("resume") > 0,
                                            trainer::stored_config_text(config), &claim);
    trainer::open_outcome(directory);
  }
  return control.broadcast(directory);
}

/// What `--steps` changes of a recipe: the length, a warm-up that would take most of it, and an evaluation
/// that would take longer than the training.
std::vector<std::string> short_run(const cxxopts::ParseResult& words) {
  if (words.count("steps") == 0) return {};
  const auto steps = words["steps"].as<std::int64_t>();
  if (steps < 1)
    throw Error(Fault::config, "--steps must be at least 1", "omit it to train for the configured length");
  std::vector<std::string> changes{"train.steps=" + std::to_string(steps), "train.epochs=0"};
  const Config config = load_config(words);
  const auto shorten = [&](const char* section, const char* key, std::int64_t most) {
    const std::int64_t set = config.section(section).integer(key);
    const bool longer = set > most || (set == 0 && std::string_view(section) == "eval");
    if (longer) changes.push_back(std::string(section) + "." + key + "=" + std::to_string(most));
  };
  shorten("rate", "warmup_steps", steps / 10);
  shorten("eval", "microbatches", steps);
  return changes;
}

/// `resumed`: the run directory of --resume, or empty.
int dry_run(const comm::World& world, const Config& config, const std::string& resumed) {
  const bool one_node = trainer::on_one_node(world);
  const auto saved = resumed.empty() ? std::nullopt : trainer::resume_point_in(config, resumed);
  // On every rank, so that all end with the same code.
  trainer::require_plan(config, {world.size(), trainer::lone_device(config).kind, one_node, saved});
  if (world.rank() == 0)
    std::printf("%s", trainer::describe_plan(config, world.size(), one_node, saved).c_str());
  return 0;
}

/// Another job has taken the run directory, as when this one was suspended for long: it may not write there.
[[noreturn]] void give_way() {
  std::fprintf(stderr, "\nlockstep: busy error: another job has taken over the run directory\n");
  comm::abort_job(static_cast<int>(Fault::busy));
}

/// What a resumed run finds is claimed before it prepares itself, which can take minutes. Empty: nothing is
/// there yet.
std::string claim_existing(comm::Control& control, const std::string& directory, trainer::RunLock& claim) {
  std::error_code unknown;
  const bool found = control.rank() == 0 && std::filesystem::is_directory(directory, unknown);
  if (found) {
    claim.take(directory);
    trainer::open_outcome(directory);
  }
  return control.broadcast(found ? directory : "");
}

/// What this rank writes to: its own file, and on rank 0 the log of the run.
std::unique_ptr<trainer::RunLog> open_log(const comm::World& world, const std::string& directory,
                                          const Config& config,
                                          std::chrono::system_clock::time_point data_opened) {
  log::configure(
      {.rank = world.rank(), .file = directory + "/rank-" + std::to_string(world.rank()) + ".log"});
  comm::enable_flight_records(directory);
  const Options settings = config.section("run");
  const std::int64_t every = settings.integer("log_every");
  auto log = trainer::make_silent_log();
  if (world.rank() == 0)
    log = trainer::with_sinks(trainer::make_run_log(directory, every), settings.texts("sinks"),
                              {.directory = directory, .log_every = every, .data_opened = data_opened});
  for (const std::string& note : config.notes()) log->note(note);
  return log;
}

/// Puts the run directory into `options` as soon as it is this job's.
int train(comm::World& world, const Config& config, const cxxopts::ParseResult& words,
          trainer::TrainingOptions& options, trainer::RunLock& claim, const trainer::SignalWatch& signals) {
  comm::Control control(comm::make_collectives(world.transport(config.section("run").real("deadline_s")),
                                               comm::schedules().create("recursive_doubling", Options())));
  trainer::require_same_settings(config, control);
  if (options.resume) options.run_directory = claim_existing(control, path_word(words, "run-dir"), claim);
  const auto data_opened = std::chrono::system_clock::now();
  // A run that is refused leaves no directory.
  const auto run =
      trainer::prepare_run(config, world, trainer::builtin_workload(config), options.run_directory);
  signals.renew();  // a model's Python code may have installed its own handlers
  if (!options.run_directory.empty() && nothing_left(control, options.run_directory, config, run->plan()))
    return 0;
  options.run_directory = agree_on_directory(control, config, words, claim);
  const auto log = open_log(world, options.run_directory, config, data_opened);
  const trainer::Outcome outcome = run->run(*log, options);
  if (world.rank() == 0) trainer::write_outcome(options.run_directory, outcome, *options.standing);
  return outcome.exit_code;
}

int run_train(Context& context) {
  // First of all, for a batch system may ask while the job starts; and to the end of the process, whose exit
  // code a late signal would change.
  static const trainer::SignalWatch& signals = *new trainer::SignalWatch;
  const auto words = parse_words(train_usage(), context);
  if (!words) return 0;
  Config config = load_config(*words, short_run(*words));
  trainer::Standing standing;
  trainer::TrainingOptions options{.run_directory = "",
                                   .resume = words->count("resume") > 0,
                                   .asked_to_stop = [] { return signals.name(); },
                                   .save_urgently = true,
                                   .standing = &standing};
  if (options.resume && path_word(*words, "run-dir").empty())
    throw Error(Fault::config, "--resume needs a run directory", "pass it with --run-dir");
  const auto job = read_slurm_job();
  options.job_end = trainer::job_end(config.section("run"), context.rank() == 0 ? job : std::nullopt);
  const std::string resumed = options.resume ? path_word(*words, "run-dir") : "";
  load_python_model(context, config, {.run = resumed});
  signals.renew();
  comm::World& world = context.world();
  signals.renew();
  if (const std::string made = trainer::generate_missing_data(config, world); !made.empty())
    std::printf("%s\n", made.c_str());
  config = trainer::with_initial_normalisation(config, resumed);
  if (words->count("dry-run") > 0) return dry_run(world, config, resumed);
  trainer::RunLock claim({.on_loss = give_way});
  try {
    return train(world, config, *words, options, claim, signals);
  } catch (...) {
    trainer::write_failure(options.run_directory, standing);
    throw;
  }
}

}  // namespace

const Command kTrain{"train", "train a model, in one process or under mpirun / srun", run_train};

}  // namespace lockstep::programs
