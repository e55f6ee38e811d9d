#include "cli/check_script.h"

#include <cstdlib>
#include <fstream>
#include <nlohmann/json.hpp>

#include "analysis/check/report.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/loop_rule.h"
#include "core/system/input_file.h"
#include "core/system/signals.h"
#include "launch/ranks/launch_command.h"
#include "launch/script/loop_settings.h"
#include "launch/script/restart_advice.h"
#include "launch/script/script_command.h"

namespace lockstep::cli {

void add_script_check_options(cxxopts::Options& options) {
  // The default of --steps is 7, because an epoch or a checkpoint interval seldom ends there.
  options.add_options("Script")  //
      ("checkpoints",
       std::string(launch::kCheckpointsHelp) + "; the check hides the existing ones (default: detected)",
       cxxopts::value<std::string>()->default_value(""))                                        //
      ("on-restart", launch::kOnRestartHelp, cxxopts::value<std::string>()->default_value(""))  //
      ("steps", "send the stop signal in this step", cxxopts::value<int>()->default_value("7"));
  add_python_option(options, "Script");
}

void reject_script_check_options(const cxxopts::ParseResult& words) {
  for (const std::string option : {"checkpoints", "on-restart", "steps", "python"})
    if (words.count(option) > 0)
      throw Error(Fault::config, "--" + option + " applies only to a script",
                  "put the script and its arguments after `--`");
}

std::string redirect_library() { return require_installed("lib/liblockstep_redirect.so").string(); }

bool has_mpirun() { return launch::is_installed(launch::own_mpirun(comm::mpi_library()).mpirun); }

bool is_training_script(const std::string& file) {
  if (!file.ends_with(".py")) return false;
  std::ifstream lines = open_if_regular(file);
  bool trains = false;
  for (std::string line; read_line(lines, line);) {
    const auto has = [&](const char* text) { return line.contains(text); };
    const bool imports =
        line.starts_with("from ") && line.find("model", line.find(" import ")) != std::string::npos;
    if (line.starts_with("def model(") || imports) return false;
    trains = trains || has("init_process_group(") || has(".backward(") || has(".fit(") || has("Trainer(");
  }
  return trains;
}

void check_script(const cxxopts::ParseResult& words, const std::vector<std::string>& script) {
  const SignalWatch signals;  // keeps a signal that arrives while Python starts
  const launch::ScriptCommand command(script);
  if (words.count("config") > 0)
    throw Error(Fault::config, "a check cannot have both a config and a script",
                "put the script and all its arguments after `--`");
  command.require_file();
  if (words["steps"].as<int>() < 1) throw Error(Fault::config, "--steps must be at least 1", "omit it");
  static_cast<void>(launch::with_script_settings(default_loop_config(), overrides_of(words)));
  static_cast<void>(launch::restart_arguments(words["on-restart"].as<std::string>()));
  // These are the fields of Request in python/lockstep/_run/check/trial.py.
  const nlohmann::json request{{"program", program_path().string()},
                               {"redirect_library", redirect_library()},
                               {"has_mpirun", has_mpirun()},
                               {"python", path_word(words, "python")},
                               {"settings", overrides_of(words)},
                               {"ranks", words.count("ranks") > 0 ? words["ranks"].as<int>() : 0},
                               {"steps", words["steps"].as<int>()},
                               {"time_limit_min", words["time-limit"].as<double>()},
                               {"checkpoints", path_word(words, "checkpoints")},
                               {"on_restart", words["on-restart"].as<std::string>()},
                               {"suggestion", launch::RestartAdvice(command, ".").suggestion()}};
  std::vector<std::string> arguments{"check-script", request.dump()};
  arguments.insert(arguments.end(), command.words().begin(), command.words().end());
  check::print_if_unconfined();
  // If this variable is missing in _launch.py, a wrapper around Python has dropped the environment.
  ::setenv("LOCKSTEP_CHECK_DIRECTORY", "", 1);
  exec_python({.python = path_word(words, "python"), .setting = "--python", .arguments = arguments});
}

}  // namespace lockstep::cli
