#include "slurm/submission/frozen_code.h"

#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "core/excerpt.h"
#include "core/system/command_output.h"
#include "core/system/input_file.h"
#include "job/files/run_file_names.h"
#include "launch/relaunch/job_files.h"
#include "slurm/submission/submission.h"

namespace lockstep::slurm {
namespace {

constexpr double kFreezeWithin_s = 600;  // long enough for a large project on a busy shared file system

/// Sends `request` to the freezer script under each interpreter in turn, and returns the first reply. Prints
/// the warnings in that reply.
nlohmann::json ask_freezer(const std::string& script, const std::vector<std::string>& interpreters,
                           const nlohmann::json& request) {
  std::error_code unusable;
  const std::filesystem::path temporary = std::filesystem::temp_directory_path(unusable);
  std::string file = (unusable ? "/tmp" : temporary) / "lockstep-code-XXXXXX";
  const int descriptor = ::mkstemp(file.data());
  if (descriptor < 0) return {};
  ::close(descriptor);
  nlohmann::json reply;
  for (const std::string& python : interpreters) {
    std::ofstream(file) << request.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
    if (!command_output({python, script, file}, kFreezeWithin_s)) continue;
    reply = nlohmann::json::parse(open_if_regular(file), nullptr, false);
    if (reply.contains("done")) break;
  }
  ::unlink(file.c_str());
  if (!reply.contains("done")) return {};
  for (const std::string& warning : reply.value("warnings", std::vector<std::string>()))
    print_warning(warning);
  for (const std::string& note : reply.value("notes", std::vector<std::string>()))
    std::fprintf(stderr, "note: %s\n", readable(note).c_str());
  return reply;
}

}  // namespace

CodeFreezer::CodeFreezer(std::string script, std::vector<std::string> interpreters)
    : script_(std::move(script)), interpreters_(std::move(interpreters)) {}

std::string CodeFreezer::freeze(const Job& job, const std::string& earlier) const {
  std::vector<std::string> outputs{job.run_directory, launch::checkpoint_directory(job.checkpoints)};
  std::erase(outputs, "");
  std::set<std::string> arguments(job.script.begin(), job.script.end());
  std::vector<std::vector<std::string>> settings{job.settings,
                                                 job.study};  // they may name a compressor's file
  for (const SweepTask& task : job.sweep) {
    arguments.insert(task.script.begin(), task.script.end());
    settings.push_back(task.settings);
  }
  const nlohmann::json reply =
      ask_freezer(script_, interpreters_,
                  {{"directory", job.folder},
                   {"command", job.script},
                   {"arguments", arguments},
                   {"settings", settings},
                   {"outputs", outputs},
                   {"earlier", earlier.empty() ? "" : std::filesystem::absolute(earlier).string()},
                   {"in_container", job.has_container()}});
  if (reply.is_null()) {
    print_warning(
        "the code is not frozen, which needs Python 3.9 or later on this machine: each start uses the "
        "current "
        "files. Pass --python, or --freeze off");
    return "";
  }
  if (reply.contains("error")) throw Error(Fault::config, reply.at("error"), reply.at("hint"));
  return reply.value("code", "");
}

void CodeFreezer::keep(const std::string& code, const std::string& directory) const {
  std::error_code absent;
  if (code.empty())
    std::filesystem::remove(directory + "/" + trainer::kSubmittedCodeFile, absent);
  else
    ask_freezer(script_, interpreters_, {{"keep", directory}, {"code", code}});
}

}  // namespace lockstep::slurm
