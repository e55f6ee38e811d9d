#include "slurm/site.h"

#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <optional>
#include <sstream>

#include "core/error.h"
#include "core/system/command_output.h"
#include "core/system/subprocess.h"

namespace lockstep::slurm {
namespace {

/// What a command of Slurm prints; 127: it is not there, or took too long.
CommandOutput ask(const std::vector<std::string>& words) {
  return command_output(words, 10).value_or(CommandOutput{127, ""});
}

/// From "1234" or "1234;CLUSTER", as sbatch prints it on a line of its own beside its warnings.
std::string job_number(const std::string& text) {
  std::istringstream lines(text);
  for (std::string line; std::getline(lines, line);) {
    if (!line.empty() && std::isdigit(static_cast<unsigned char>(line[0])) != 0)
      return line.substr(0, line.find(';'));
  }
  return "";
}

/// Within a job its count of ranks would go on into the new one.
const std::vector<std::string> kSbatch{"env", "-u", "SLURM_NTASKS", "-u", "SLURM_NPROCS", "sbatch"};

void need_sbatch() {
  if (ask({"sh", "-c", "command -v sbatch"}).exit_code != 0)
    throw Error(Fault::config, "sbatch was not found on this machine",
                "submit on a login node of the cluster, or write the script to a file with -o");
}

/// A batch script for as long as sbatch reads it.
class ScriptFile {
 public:
  explicit ScriptFile(const std::string& script) {
    const int made = ::mkstemp(name_.data());
    const bool written =
        made >= 0 && ::write(made, script.data(), script.size()) == static_cast<ssize_t>(script.size());
    if (made >= 0) ::close(made);
    if (written) return;
    std::remove(name_.c_str());
    throw Error(Fault::config, "cannot write the batch script to '" + name_ + "'",
                "set TMPDIR to a writable directory with free space");
  }
  ~ScriptFile() { std::remove(name_.c_str()); }
  ScriptFile(const ScriptFile&) = delete;
  ScriptFile& operator=(const ScriptFile&) = delete;
  [[nodiscard]] const std::string& name() const { return name_; }

 private:
  std::string name_ = (std::filesystem::temp_directory_path() / "lockstep-XXXXXX").string();
};

}  // namespace

std::optional<std::vector<std::string>> srun_mpi_types() {
  CommandOutput answer = ask({"srun", "--mpi=list"});
  if (answer.exit_code != 0) return std::nullopt;
  std::ranges::replace(answer.text, ',', ' ');  // "pmix_v3,pmix_v4"
  std::istringstream text(answer.text);
  std::vector<std::string> types;
  for (std::string type; text >> type;) types.push_back(type);
  return types;
}

std::vector<std::string> nodes_of_cluster(const std::vector<std::string>& nodes) {
  if (nodes.empty()) return {};
  std::istringstream lines(ask({"sinfo", "--noheader", "--Node", "--format=%N"}).text);
  std::vector<std::string> known;
  for (std::string name; lines >> name;)
    if (std::count(nodes.begin(), nodes.end(), name) > 0 && std::count(known.begin(), known.end(), name) == 0)
      known.push_back(name);
  return known;
}

std::string submit(const std::string& script, const std::vector<std::string>& flags) {
  constexpr double kPatience_s = 60;
  need_sbatch();
  const ScriptFile file(script);
  std::vector<std::string> words = kSbatch;
  words.emplace_back("--parsable");
  words.insert(words.end(), flags.begin(), flags.end());
  words.push_back(file.name());
  std::optional<CommandOutput> answer = command_output(words, kPatience_s);
  if (!answer)
    throw Error(Fault::config, "sbatch did not respond within 60 s",
                "check with squeue whether the job was queued before submitting it again");
  const std::string job = job_number(answer->text);
  if (answer->text.ends_with('\n')) answer->text.pop_back();
  if (answer->exit_code != 0 || job.empty())
    throw Error(Fault::config, "sbatch rejected the job: " + answer->text,
                "correct the command-line options or the slurm: section of the config");
  return job;
}

int submit_passthrough(const std::string& script, const std::vector<std::string>& flags) {
  need_sbatch();
  const ScriptFile file(script);
  std::vector<std::string> words = kSbatch;
  words.insert(words.end(), flags.begin(), flags.end());
  words.push_back(file.name());
  return Subprocess(words).wait();
}

}  // namespace lockstep::slurm
