// Locates the files of this installation, and restarts a command under Python for PyTorch models.
#pragma once

#include <filesystem>
#include <string>
#include <vector>

#include "cli/command.h"
#include "trainer/external/torch_model.h"

namespace lockstep::cli {

/// The `lockstep` executable, even if the process is Python.
[[nodiscard]] std::filesystem::path program_path();

/// share/lockstep/`name` in the prefix or the build directory; empty if it is missing.
[[nodiscard]] std::filesystem::path shared_directory(const std::string& name);

struct PythonCommand {
  std::string python;                  ///< the interpreter
  std::string setting;                 ///< the setting or option that selects it, for errors
  std::vector<std::string> arguments;  ///< of python/lockstep/_launch.py, from the command's name on
  bool on_cpu = false;                 ///< tunes malloc for PyTorch's CPU tensors
  int heap_block_mib = 8;              ///< with `on_cpu`: malloc maps larger blocks anew each time
};

/// Replaces this process with Python, and passes on a stop signal that has arrived. Throws Fault::config.
[[noreturn]] void exec_python(const PythonCommand& command);

/// Does nothing for built-in models. Otherwise replaces the process with Python, which runs the command again
/// from the start; there, this call opens the model's file. Call it before MPI starts and before any output.
void load_python_model(const Context& context, const Config& config, const trainer::ModelUse& use = {});

}  // namespace lockstep::cli
