#include "launch/script/restart_advice.h"

#include <algorithm>
#include <sstream>

#include "job/files/line_reader.h"

namespace lockstep::launch {
namespace {

/// Empty unless it is a readable file.
std::string python_text(const std::filesystem::path& file) {
  return file.extension() == ".py" ? trainer::read_small_file(file) : "";
}

std::string module_file(std::string name) {
  std::ranges::replace(name, '.', '/');
  return name.substr(std::min(name.find_first_not_of('/'), name.size())) + ".py";
}

/// The rest of the call in which `position` lies.
std::string_view rest_of_call(std::string_view source, std::size_t position) {
  std::size_t end = position;
  for (int depth = 1; depth > 0 && end < source.size(); ++end)
    depth += static_cast<int>(source[end] == '(') - static_cast<int>(source[end] == ')');
  return source.substr(position, end - position);
}

}  // namespace

RestartAdvice::RestartAdvice(const ScriptCommand& command, const std::filesystem::path& working_directory)
    : words_(command.words()) {
  const auto file = working_directory / (command.is_module() ? module_file(words_[1]) : words_[0]);
  source_ = python_text(file);
  std::istringstream lines(source_);
  for (std::string line; std::getline(lines, line);) {
    std::string keyword, name;
    std::istringstream(line) >> keyword >> name;
    if (keyword == "import" || keyword == "from")
      source_ += python_text(file.parent_path() / module_file(name));
  }
  std::ranges::replace(source_, '"', '\'');
}

/// Of argparse or Click.
std::string RestartAdvice::parser_option() const {
  for (const std::string option : {"--resume_from_checkpoint", "--resume-from-checkpoint", "--resume_from",
                                   "--resume-from", "--resume_path", "--resume-path", "--resume"}) {
    const std::size_t position = source_.find("'" + option + "'");
    if (position == std::string::npos) continue;
    const std::string_view call = rest_of_call(source_, position);
    for (const char* flag : {"store_true", "is_flag", "BooleanOptionalAction"})
      if (call.contains(flag)) return option;
    return option + " {checkpoint}";
  }
  return "";
}

std::string RestartAdvice::framework_option() const {
  const bool is_trl = words_[0] == "-m" && words_[1].starts_with("trl.");
  if (is_trl || ((has("HfArgumentParser") || has("TrlParser")) && has(".resume_from_checkpoint")))
    return "--resume_from_checkpoint {checkpoint}";
  if (has("LightningCLI") || has("'--ckpt_path'")) return "--ckpt_path {checkpoint}";
  if (uses_hydra() && (has("cfg.ckpt_path") || has("cfg.get('ckpt_path'"))) return "ckpt_path={checkpoint}";
  if (has("init_from == 'resume'")) return "--init_from=resume";  // nanoGPT
  if (has("import fire") && has("resume_from:")) return "--resume_from={checkpoint}";
  return "";
}

std::string RestartAdvice::suggestion() const {
  std::string found = parser_option();
  if (found.empty()) found = framework_option();
  const std::string option = found.substr(0, found.find_first_of(" ="));
  const auto is_given = [&](const std::string& word) {
    // --init_from has other values than resume.
    return word == option || word == found || (found.ends_with('}') && word.starts_with(option + "="));
  };
  return std::ranges::any_of(words_, is_given) ? "" : found;
}

std::vector<std::string> RestartAdvice::adapted(std::vector<std::string> arguments) const {
  for (std::string& argument : arguments)
    if (uses_hydra() && !argument.starts_with('-') && argument.ends_with("={checkpoint}"))
      argument.insert(argument.rfind('{'), "'") += '\'';
  return arguments;
}

}  // namespace lockstep::launch
