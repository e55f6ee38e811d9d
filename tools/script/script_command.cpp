#include "tools/script/script_command.h"

#include <filesystem>
#include <utility>

#include "core/error.h"

namespace lockstep::script {

ScriptCommand::ScriptCommand(std::vector<std::string> words) : words_(std::move(words)) {
  if (!words_.empty() && words_.front() == "--module") words_.front() = "-m";
  if (words_.empty() || (is_module() && words_.size() == 1))
    throw Error(Fault::config, "no script is given", "pass train.py ARGUMENTS, or -m MODULE ARGUMENTS");
  const std::string program = std::filesystem::path(words_.front()).filename().string();
  if (program == "torchrun" || program == "python" || program == "python3")
    throw Error(Fault::config, "'" + words_.front() + "' is not a script",
                "omit it: Lockstep starts Python itself, and --python selects the interpreter");
}

std::string ScriptCommand::name() const {
  if (is_module()) return words_[1].substr(words_[1].rfind('.') + 1);
  const std::string stem = std::filesystem::path(words_.front()).stem().string();
  return stem.empty() ? "script" : stem;
}

void ScriptCommand::require_file() const {
  std::error_code unknown;
  if (!is_module() && !std::filesystem::exists(words_.front(), unknown))
    throw Error(Fault::config, "the script '" + words_.front() + "' does not exist",
                "check the path; for an installed module, pass -m MODULE");
}

}  // namespace lockstep::script
