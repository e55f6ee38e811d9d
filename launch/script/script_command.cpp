#include "launch/script/script_command.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "core/error.h"
#include "launch/shell_text.h"

namespace lockstep::launch {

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

namespace {

/// ${NAME} is no placeholder, but an interpolation of Hydra.
void reject_unknown_placeholders(const std::string& text) {
  for (std::size_t open = text.find('{'); open != std::string::npos; open = text.find('{', open + 1)) {
    const std::size_t close = text.find_first_not_of("abcdefghijklmnopqrstuvwxyz_", open + 1);
    if (close == std::string::npos || text[close] != '}' || (open > 0 && text[open - 1] == '$')) continue;
    const std::string placeholder = text.substr(open, close + 1 - open);
    if (placeholder != "{checkpoint}")
      throw Error(Fault::config, "--on-restart has the unknown placeholder " + placeholder,
                  "write {checkpoint} for the path of the newest complete checkpoint");
  }
}

}  // namespace

std::vector<std::string> restart_arguments(const std::string& text) {
  reject_unknown_placeholders(text);
  return split_restart_text(text);
}

std::vector<std::string> split_restart_text(const std::string& text) {
  return split_at_blanks(text, "--on-restart");
}

void check_stage(const std::string& stage, const std::vector<std::string>& command) {
  const auto has_placeholder = [](const std::string& word) {
    for (std::size_t at = word.find("{stage}"); at != std::string::npos; at = word.find("{stage}", at + 1))
      if (at == 0 || word[at - 1] != '$') return true;
    return false;
  };
  if (!stage.empty() && std::none_of(command.begin() + 1, command.end(), has_placeholder))
    throw Error(Fault::config, "--stage needs {stage} in the script's arguments",
                "pass the path of the copy to the script, as in train.py --data {stage}");
}

void check_start_from(const std::string& start_from, const std::vector<std::string>& on_restart) {
  if (!start_from.empty() && on_restart.empty())
    throw Error(
        Fault::config, "--start-from needs --on-restart",
        "add the arguments with which the script resumes, as in --on-restart '--resume {checkpoint}'");
}

}  // namespace lockstep::launch
