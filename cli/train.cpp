// lockstep train CONFIG.yaml [-n N] [--set key=value]... [--run-dir DIR] [--resume] [--dry-run]
#include <chrono>
#include <cstdio>
#include <cxxopts.hpp>
#include <filesystem>
#include <fstream>
#include <thread>

#include "analysis/forecast/load.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/ranks/ranks_option.h"
#include "comm/worlds.h"
#include "core/config/config_text.h"
#include "core/system/signals.h"
#include "job/files/stop_file.h"
#include "job/report/run_files.h"
#include "job/settings/network.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/host_files.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/recipe/recipe.h"
#include "trainer/run/resume.h"
#include "trainer/run/time_limit.h"
#include "trainer/run/training_job.h"
#include "trainer/setup/placement.h"

namespace lockstep::cli {

namespace {

cxxopts::Options train_usage() {
  cxxopts::Options options(
      "lockstep train",
      "Trains the model defined by a config file, in one process, on -n ranks or under mpirun / srun.\n"
      "See docs/reference/settings.md for all settings.\n");
  options.positional_help("CONFIG.yaml | MODEL.py").show_positional_help();
  add_ranks_option(options);
  add_restarts_option(options);
  options.add_options()  //
      ("config",
       "config file, Python file with a PyTorch model, or name of a bundled config, e.g. quickstart; "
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
  options.add_options("lockstep scale (internal)")  //
      ("flops-file", "with --dry-run: only write the FLOPs per sample to this file",
       cxxopts::value<std::string>());
  options.parse_positional({"config"});
  return options;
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
  if (config.section("rate").integer("warmup_steps") > steps / 10)
    changes.push_back("rate.warmup_steps=" + std::to_string(steps / 10));
  const std::int64_t microbatches = config.section("eval").integer("microbatches");
  const std::string shorter = "eval.microbatches=" + std::to_string(steps);
  if (microbatches > steps) changes.push_back(shorter);
  // With this origin it keeps the last partial batch of the whole split.
  if (microbatches == 0) changes.push_back(shorter + " # " + kAutomaticOrigin);
  return changes;
}

/// `resumed`: the run directory of --resume, or empty.
int dry_run(comm::World& world, const Config& given, const std::string& resumed,
            const cxxopts::ParseResult& words) {
  comm::Control control(trainer::host_collectives(given, world));
  const trainer::HostFiles files(given, control);
  const Config& config = files.config();
  if (world.rank() == 0 && !files.notes().empty())
    std::printf("note         %s; this plan counts only those of rank 0\n", files.notes().front().c_str());
  const bool one_node = trainer::on_one_node(world);
  const auto saved = resumed.empty() ? std::nullopt : trainer::resume_point_in(config, resumed);
  // On every rank, so that all end with the same code.
  const trainer::RunPlan plan =
      trainer::require_plan(config, {world.size(), trainer::lone_device(config).kind, one_node, saved});
  if (world.rank() != 0) return 0;
  if (words.count("flops-file") > 0)
    std::ofstream(words["flops-file"].as<std::string>())
        << forecast::count_flops(config, plan.batch.microbatch);
  else
    std::printf("%s", trainer::describe_plan(config, world.size(), one_node, saved).c_str());
  return 0;
}

/// Another job has taken the run directory, as when this one was suspended for long: it may not write there.
[[noreturn]] void give_way() {
  std::fprintf(stderr, "\nlockstep: busy error: another job has taken over the run directory\n");
  comm::abort_job(static_cast<int>(Fault::busy));
}

int run_train(Context& context) {
  // First of all, for a batch system may ask while the job starts; and to the end of the process, whose exit
  // code a late signal would change.
  static const SignalWatch& signals = *new SignalWatch;
  const auto words = parse_words(train_usage(), context);
  if (!words) return 0;
  if (const auto code = start_training(context, requested_ranks(*words), *words)) return *code;
  static const trainer::StopFile& stop_file = *new trainer::StopFile(context.rank());
  Config config = load_config(*words, short_run(*words));
  trainer::TrainingOptions options{.run_directory = "",
                                   .resume = words->count("resume") > 0,
                                   .asked_to_stop = [] { return stop_file.or_signal(signals.name()); },
                                   .save_urgently = true};
  if (options.resume && path_word(*words, "run-dir").empty())
    throw Error(Fault::config, "--resume needs a run directory", "pass it with --run-dir");
  const auto job = read_slurm_job();
  options.job_end = trainer::job_end(config.section("run"), context.rank() == 0 ? job : std::nullopt);
  const std::string resumed = options.resume ? path_word(*words, "run-dir") : "";
  if (words->count("dry-run") == 0 && (options.resume || !trainer::holds_run(path_word(*words, "run-dir"))))
    context.begin_run(path_word(*words, "run-dir"));
  load_python_model(context, config, {.run = resumed});
  signals.renew();
  comm::World& world = context.world(config);
  signals.renew();
  if (const std::string made = trainer::generate_missing_data(config, world); !made.empty())
    std::printf("%s\n", made.c_str());
  config = trainer::with_initial_normalisation(config, resumed, world);
  if (words->count("dry-run") > 0) return dry_run(world, config, resumed, *words);
  trainer::TrainingJob training({.directory = path_word(*words, "run-dir"),
                                 .name = std::filesystem::path(config_word(*words)).stem().string(),
                                 .training = options,
                                 .monitors_usage = true,
                                 // A model's Python code may have installed its own handlers.
                                 .after_setup = [] { signals.renew(); },
                                 .on_lock_loss = give_way});
  try {
    return training.run(config, world, trainer::workload_of(config)).exit_code;
  } catch (...) {
    // The rank that had the first error prints it and chooses the exit code.
    constexpr std::chrono::seconds kFirstErrorWithin{2};
    if (training.record_failure(world) || !world.speaks()) throw;
    std::this_thread::sleep_for(kFirstErrorWithin);
    if (world.rank() != 0) comm::abort_job(static_cast<int>(Fault::communication));
    throw;
  }
}

}  // namespace

const Command kTrain{"train", "train a model, on one rank or several", run_train};

}  // namespace lockstep::cli
