// The command line of a PyTorch script, as torchrun takes it: `train.py ARGS` or `-m MODULE ARGS`.
#pragma once

#include <string>
#include <vector>

namespace lockstep::script {

class ScriptCommand {
 public:
  /// Throws Fault::config if `words` name neither a script nor a module.
  explicit ScriptCommand(std::vector<std::string> words);

  [[nodiscard]] const std::vector<std::string>& words() const noexcept { return words_; }
  [[nodiscard]] bool is_module() const { return words_.front() == "-m"; }
  /// For run directories and jobs: "train" for src/train.py and for `-m project.train`.
  [[nodiscard]] std::string name() const;
  /// Throws Fault::config if the script does not exist. Only Python can look for a module.
  void require_file() const;

 private:
  std::vector<std::string> words_;
};

inline constexpr const char* kOnRestartHelp =
    "arguments to add to the script's if a complete checkpoint exists, e.g. '--resume {checkpoint}'";

/// Splits the value of --on-restart at blanks outside quotes, and removes the quotes. Throws Fault::config
/// for an unclosed quote, or a placeholder other than {checkpoint}.
[[nodiscard]] std::vector<std::string> restart_arguments(const std::string& text);

}  // namespace lockstep::script
