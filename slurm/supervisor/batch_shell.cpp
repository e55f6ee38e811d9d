#include "slurm/supervisor/batch_shell.h"

#include <algorithm>
#include <cctype>
#include <iostream>
#include <limits>
#include <sstream>

#include "core/error.h"

namespace lockstep::slurm {
namespace {

constexpr std::string_view kShellMark = ">> ";

/// Returns whether an error of scontrol is transient. scontrol exits with 1 after any error, so only its
/// message shows whether a retry can help.
bool is_passing_error(std::string message) {
  for (char& letter : message) letter = static_cast<char>(std::tolower(static_cast<unsigned char>(letter)));
  constexpr const char* kSigns[] = {"timed out", "unable to contact", "zero bytes", "communication",
                                    "standby",   "try again",         "temporarily"};
  return std::ranges::any_of(kSigns,
                             [&](const char* sign) { return message.find(sign) != std::string::npos; });
}

}  // namespace

ShellReply BatchShell::call(const std::string& name, const std::vector<std::string>& arguments) {
  requests_ << kShellMark << name;
  for (const std::string& argument : arguments) requests_ << ' ' << argument;
  requests_ << '\n' << std::flush;
  ShellReply reply;
  for (std::string line; std::getline(replies_, line);) {
    if (!line.starts_with(kShellMark)) {
      if (!line.empty()) reply.lines.push_back(line);
      continue;
    }
    std::istringstream(line.substr(kShellMark.size())) >> reply.code;
    warned_ = line.find(" warned") != std::string::npos;
    terminated_ = line.find(" terminated") != std::string::npos;
    launcher_runs_ = line.find(" running") != std::string::npos;
    return reply;
  }
  throw Error(Fault::internal, "the batch script has ended before its supervisor");
}

ShellReply BatchShell::scontrol(const std::vector<std::string>& arguments, int patience_s) {
  constexpr int kLongestPause_s = 16;
  for (int pause_s = 1;; pause_s = std::min(2 * pause_s, kLongestPause_s)) {
    ShellReply reply = call("scontrol", arguments);
    if (reply.code == 0) {
      std::erase_if(reply.lines, [](const std::string& line) { return line.starts_with("scontrol:"); });
      return reply;
    }
    for (const std::string& line : reply.lines) std::cerr << line << '\n';
    const bool was_signalled = reply.code > 128;  // a signal arrived before scontrol had started
    const bool may_pass = was_signalled || std::ranges::any_of(reply.lines, is_passing_error);
    patience_s -= pause_s;
    if (!may_pass || patience_s < 0) return {.code = reply.code, .is_unanswered = may_pass};
    sleep(pause_s);
  }
}

void BatchShell::log(const std::string& text) {
  for (const char letter : text) {
    requests_ << letter;
    if (letter == '\n') requests_ << "  ";  // so that no line can look like a request
  }
  requests_ << '\n' << std::flush;
}

void BatchShell::exit(int code) {
  requests_ << kShellMark << "exit " << code << '\n' << std::flush;
  // This process waits until the script ends, because bash discards the unread output of a coprocess that has
  // exited.
  replies_.ignore(std::numeric_limits<std::streamsize>::max());
}

}  // namespace lockstep::slurm
