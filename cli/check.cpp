// lockstep check MODEL.py | CONFIG.yaml [--set key=value]... [-n N]
// lockstep check [OPTION...] -- train.py [ARGUMENT...]
#include <algorithm>
#include <cstdlib>
#include <cxxopts.hpp>
#include <span>

#include "analysis/check/report.h"
#include "analysis/check/trial.h"
#include "analysis/check/verdict.h"
#include "cli/check_script.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/ranks/container_option.h"
#include "cli/scale/scale_script.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/saved_schema.h"

namespace lockstep::cli {

namespace {

cxxopts::Options check_usage() {
  cxxopts::Options options(
      "lockstep check",
      "Finds problems before you queue a job. Trains a few steps in a temporary directory, prints the "
      "recipe\n"
      "and the checks before step 1, and tests a last partial evaluation batch, export and resume.\n"
      "A PyTorch model is also run on two ranks, and compared with a plain loop or with Lightning's "
      "Trainer.\n"
      "With a script after `--`, tests whether it saves on a stop signal and resumes exactly.\n"
      "Your Python code changes neither your files nor your jobs.\n"
      "See docs/guides/pytorch.md and docs/guides/resuming-scripts.md.\n"
      "Exit code: 0 if nothing is found, 1 for a warning or a wrong result, otherwise that of the first "
      "error.\n");
  options.positional_help("MODEL.py | CONFIG.yaml | -- SCRIPT.py [ARGUMENT...]").show_positional_help();
  options.add_options()  //
      ("config", "Python file with a PyTorch model, config file, or name of a bundled config",
       cxxopts::value<std::string>())                                                                 //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())  //
      ("n,ranks",
       "number of ranks of the real run, which determines the batch sizes; the check uses at most two. "
       "A script runs on this many ranks, and on 2 without the option",
       cxxopts::value<int>()->default_value("1"))  //
      ("time-limit", "end the check after this many minutes",
       cxxopts::value<double>()->default_value("20"))  //
      ("h,help", "show this help");
  add_script_check_options(options);
  add_container_options(options);
  options.add_options("lockstep check (internal)")                                              //
      ("trial", "only train the first steps in this directory", cxxopts::value<std::string>())  //
      ("record", "is ignored: `lockstep train` now runs the compared steps",
       cxxopts::value<std::int64_t>())                                          //
      ("compare", "compare the run that is recorded there with the reference")  //
      ("print-items", "print the results that the check of a script sends to standard input");
  options.parse_positional({"config"});
  return options;
}

/// The check starts MPI several times, but a launcher accepts only one connection per rank. Many clusters
/// provide a GPU only through `srun -n 1`. In that case, this removes the launcher's variables, so that each
/// process starts MPI on its own. Throws Fault::config under any other launcher.
void detach_from_launcher() {
  const Launch launch = read_launch();
  if (launch.launcher == Launcher::none) return;
  if (launch.launcher != Launcher::srun || launch.ranks > 1)
    throw Error(
        Fault::config, "`lockstep check` starts its own processes",
        "run it without mpirun, or with `srun -n 1`, and pass the ranks of the real run with --ranks");
  unset_variables("PMI");
  unset_variables("SLURM_STEP");
}

/// Parses `own`, the arguments before `--`. Returns nothing after --help. If they seem to contain a script,
/// the error says where a script belongs.
std::optional<cxxopts::ParseResult> parse_check_options(const Context& context,
                                                        std::span<const std::string> own, bool has_script) {
  try {
    return parse_words(check_usage(), Context(static_cast<int>(own.size()), context.argv()));
  } catch (const Error& error) {
    const auto is_python = [](const std::string& word) { return word.ends_with(".py"); };
    if (has_script || std::ranges::none_of(own, is_python)) throw;
    throw Error(error.fault(), error.what(), "a script and its arguments go after `--`; " + error.hint());
  }
}

/// Returns the script or the config that is checked, or an empty string. `script` is what follows `--`.
std::string checked_file(const cxxopts::ParseResult& words, const std::vector<std::string>& script) {
  if (!script.empty()) return script.front();
  return words.count("config") > 0 ? words["config"].as<std::string>() : "";
}

/// Runs one of the processes that the check starts with --trial: a trial, or the comparison.
void run_trial_process(Context& context, const cxxopts::ParseResult& words, const Config& config, int ranks) {
  const auto directory = words["trial"].as<std::string>();
  if (words.count("compare") > 0) exec_model_python(config, {"check-reference", directory});
  ::setenv("LOCKSTEP_CHECK_RANKS", std::to_string(ranks).c_str(), 1);
  load_python_model(context, config, {.run = directory});
  comm::World& world = context.world(config);
  static_cast<void>(trainer::generate_missing_data(config, world));
  check::run_trial(trainer::with_initial_normalisation(config, ""), ranks, world, directory);
}

int run_check(Context& context) {
  const std::vector<std::string> all(context.argv(), context.argv() + context.argc());
  auto separator = std::ranges::find(all, "--");
  const bool precedes_config = all.end() - separator == 2 && !is_script_command({all.back()});
  if (precedes_config) separator = all.end();
  const auto words = parse_check_options(context, {all.begin(), separator}, separator != all.end());
  if (!words) return 0;
  if (words->count("print-items") > 0) return check::print_received_items();
  const int ranks = (*words)["ranks"].as<int>();
  if (ranks < 1) throw Error(Fault::config, "--ranks must be at least 1", "omit it for a run on one rank");
  const auto time_limit_min = (*words)["time-limit"].as<double>();
  if (!(time_limit_min > 0))
    throw Error(Fault::config, "--time-limit must be positive", "pass a number of minutes, or omit it");
  std::optional<launch::RankRequest> no_ranks;
  const std::vector<std::string> script(separator == all.end() ? separator : separator + 1, all.end());
  const std::string file = checked_file(*words, script);
  enter_container(context, *words, {.inputs = {file}, .python = path_word(*words, "python")}, no_ranks);
  if (separator != all.end()) {
    detach_from_launcher();
    check_script(*words, script);
  }
  if (is_training_script(file))
    throw Error(Fault::config, "'" + file + "' is a script, not a model file",
                "put the script and its arguments after `--`");
  reject_script_check_options(*words);
  const Config config = load_config(*words);
  if (words->count("trial") > 0) {
    run_trial_process(context, *words, config, ranks);
    return 0;
  }
  detach_from_launcher();
  const bool in_python = trainer::workload_of(config)->needs().python.has_value();
  check::Request request{.program = program_path(),
                         .trial = all,
                         .extension = in_python ? ".pt" : ".safetensors",
                         .time_limit_min = time_limit_min,
                         .config = &config,
                         .ranks = ranks,
                         .has_mpirun = has_mpirun(),
                         .redirect_library = in_python ? redirect_library() : ""};
  request.trial.emplace_back("--trial");
  if (const std::string rule = config.part_name("sync");
      check::trial_config(config, ranks).part_name("sync") != rule)
    request.replaced_rule = rule;
  const SignalWatch signals;
  return check::print_verdict(request, signals);
}

}  // namespace

const Command kCheck{"check", "test a model's recipe or a script's resume before a long run", run_check};

}  // namespace lockstep::cli
