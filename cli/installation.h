// Locates the files of this installation, chooses the Python interpreter, and restarts a command under it.
#pragma once

#include <cxxopts.hpp>
#include <filesystem>
#include <string>
#include <vector>

#include "cli/command.h"
#include "trainer/external/torch_model.h"

namespace lockstep::cli {

/// The `lockstep` executable, even if the process is Python.
[[nodiscard]] std::filesystem::path program_path();

/// Returns the path of `name`, such as "share/lockstep/configs", below the installation prefix or the build
/// directory. The path is empty if the file is missing.
[[nodiscard]] std::filesystem::path find_installed(const std::string& name);
/// Like find_installed(), but throws Fault::config if the file is missing.
[[nodiscard]] std::filesystem::path require_installed(const std::string& name);

/// Adds the option --python, which selects the interpreter for exec_python().
void add_python_option(cxxopts::Options& options, const std::string& group);

/// Returns the interpreters to try, in order, for work that needs no PyTorch. `python` may be empty.
[[nodiscard]] std::vector<std::string> candidate_interpreters(const std::string& python);

struct PythonCommand {
  std::string python;                  ///< the interpreter
  std::string setting;                 ///< the setting or option that selects it, for errors
  std::vector<std::string> arguments;  ///< of python/lockstep/_launch.py, from the command's name on
  bool on_cpu = false;                 ///< tunes malloc for PyTorch's CPU tensors
  int heap_block_mib = 8;              ///< with `on_cpu`: malloc maps larger blocks anew each time
};

/// Replaces this process with Python, and passes on a stop signal that has arrived. Every command starts
/// Python in this way. The default interpreter is the python3 on PATH. If it lacks PyTorch, the interpreter
/// of the active virtual or conda environment is used, or that of the environment in which Lockstep is
/// installed. Throws Fault::config.
[[noreturn]] void exec_python(const PythonCommand& command);
/// Calls exec_python() with the interpreter and the environment for the config's model file.
[[noreturn]] void exec_model_python(const Config& config, std::vector<std::string> arguments);

/// Does nothing for built-in models. Otherwise replaces the process with Python, which runs the command again
/// from the start; there, this call opens the model's file. Call it before MPI starts and before any output.
void load_python_model(const Context& context, const Config& config, const trainer::ModelUse& use = {});

}  // namespace lockstep::cli
