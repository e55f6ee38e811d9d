// Recognises from its source code how a script takes a checkpoint to resume from.
#pragma once

#include <filesystem>
#include <string>
#include <vector>

#include "launch/script/script_command.h"

namespace lockstep::launch {

class RestartAdvice {
 public:
  /// Reads the script and the modules that it imports from its own directory. Missing files give no advice.
  RestartAdvice(const ScriptCommand& command, const std::filesystem::path& working_directory);

  /// A value for --on-restart; empty if the script is not recognised, or if the command has that argument.
  [[nodiscard]] std::string suggestion() const;
  /// Quotes the path in `KEY={checkpoint}` for Hydra, which cannot parse Lightning's `epoch=1-step=8.ckpt`.
  [[nodiscard]] std::vector<std::string> adapted(std::vector<std::string> arguments) const;

 private:
  [[nodiscard]] bool has(std::string_view text) const { return source_.find(text) != std::string::npos; }
  [[nodiscard]] bool uses_hydra() const { return has("import hydra") || has("from hydra"); }
  [[nodiscard]] std::string parser_option() const;
  [[nodiscard]] std::string framework_option() const;

  std::vector<std::string> words_;
  std::string source_;  ///< with all quotes as '
};

}  // namespace lockstep::launch
