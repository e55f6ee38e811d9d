// The command line of a PyTorch script, as torchrun takes it: `train.py ARGS` or `-m MODULE ARGS`.
#pragma once

#include <string>
#include <vector>

namespace lockstep::launch {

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

inline constexpr const char* kCheckpointsHelp =
    "the directory in which the script saves, or a pattern of its checkpoints such as 'out/step_*.pt'";
inline constexpr const char* kStartFromHelp =
    "a checkpoint, or scratch: where --on-restart begins, until this run has saved a checkpoint";
inline constexpr const char* kMeasureHelp =
    "on, or off to leave out the patches that record the loss, the samples and the diagnosis";
inline constexpr const char* kOnRestartHelp =
    "arguments to add to the script's if a complete checkpoint exists, e.g. '--resume {checkpoint}'";

inline constexpr const char* kStageHelp =
    "copy this directory or file to each node; its path there replaces {stage} in the script's arguments";
inline constexpr const char* kStagePythonHelp =
    "keep the imported modules in one bundle, which later starts read once and broadcast";

/// Throws Fault::config if --stage is given, but no argument of the script would receive the copy's path.
void check_stage(const std::string& stage, const std::vector<std::string>& command);

/// Splits the value of --on-restart at blanks outside quotes, and removes the quotes. Throws Fault::config
/// for an unclosed quote.
[[nodiscard]] std::vector<std::string> split_restart_text(const std::string& text);
/// Like split_restart_text(), but also throws for a placeholder other than {checkpoint}.
[[nodiscard]] std::vector<std::string> restart_arguments(const std::string& text);

/// Throws Fault::config if --start-from is given without --on-restart, which it needs to take effect.
void check_start_from(const std::string& start_from, const std::vector<std::string>& on_restart);

}  // namespace lockstep::launch
