#include "slurm/site.h"

#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <optional>
#include <regex>
#include <sstream>
#include <string_view>

#include "core/error.h"
#include "core/system/command_output.h"
#include "core/system/subprocess.h"
#include "core/text.h"
#include "launch/ranks/allocation.h"

namespace lockstep::slurm {
namespace {

/// What a command of Slurm prints; 127: it is not there, or took too long.
CommandOutput ask(const std::vector<std::string>& words) {
  return command_output(words, 10).value_or(CommandOutput{127, ""});
}

/// From "1234" or "1234;CLUSTER", as sbatch prints it on a line of its own beside its warnings.
std::string job_number(const std::string& text) {
  for (const std::string& line : list_items(text, '\n')) {
    if (!line.empty() && std::isdigit(static_cast<unsigned char>(line[0])) != 0)
      return line.substr(0, line.find(';'));
  }
  return "";
}

/// Returns whether Slurm sets this variable to describe a job or a step (see sbatch(1) and srun(1)).
/// Variables that only sites and users set, such as SLURM_CONF and SLURM_MPI_TYPE, do not count.
bool describes_job(const std::string& name) {
  static const std::regex kNames(
      "SLURM_(ARRAY_|CPU_BIND|CPUS_|DIST|GPU|GTIDS|HET_|JOB|LAUNCH_NODE|LOCALID|MEM_|NNODES|NODE|NPROCS|"
      "NTASKS|"
      "OVERCOMMIT|OVERLAP|PMIX_(ABORT|MAPPING|SRUN)|PMI2_|PROCID|PTY_|RESTART_COUNT|SRUN_COMM|STEP|TASK_PID|"
      "TASKS_PER_NODE|THREADS_PER_CORE|TRES_).*|PMI_.*|PMIX_(?!MCA_|INSTALL_).*|SRUN_CPUS_PER_TASK|"
      "(CUDA|ROCR)_VISIBLE_DEVICES|GPU_DEVICE_ORDINAL|ZE_AFFINITY_MASK");
  return std::regex_match(name, kNames);
}

/// Returns a command that runs sbatch without the variables of a surrounding job. sbatch would pass them on,
/// and the new job's srun would read them as options.
std::vector<std::string> sbatch_command(const std::vector<std::string>& flags, const std::string& file) {
  std::vector<std::string> words{"env", "-u", "SLURM_NTASKS", "-u", "SLURM_NPROCS"};
  const bool is_in_job = std::getenv("SLURM_JOB_ID") != nullptr;
  for (char** entry = environ; is_in_job && *entry != nullptr; ++entry)
    if (const std::string name(*entry, std::strcspn(*entry, "=")); describes_job(name))
      words.insert(words.end(), {"-u", name});
  words.emplace_back("sbatch");
  words.insert(words.end(), flags.begin(), flags.end());
  words.push_back(file);
  return words;
}

/// Runs the `scontrol show` command `query`, and returns DefCpuPerGPU from its output, or 0.
int default_cpus_per_gpu(const std::vector<std::string>& query) {
  constexpr std::string_view kKey = "DefCpuPerGPU=";
  const std::string text = ask(query).text;
  const std::size_t found = text.find(kKey);
  if (found == std::string::npos) return 0;
  return static_cast<int>(std::strtol(text.c_str() + found + kKey.size(), nullptr, 10));
}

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

std::vector<std::string> nodes_of_cluster(const std::vector<std::string>& nodes) {
  if (nodes.empty()) return {};
  std::istringstream lines(ask({"sinfo", "--noheader", "--Node", "--format=%N"}).text);
  std::vector<std::string> known;
  for (std::string name; lines >> name;)
    if (std::count(nodes.begin(), nodes.end(), name) > 0 && std::count(known.begin(), known.end(), name) == 0)
      known.push_back(name);
  return known;
}

PartitionShape inspect_partition(const std::string& partition, const std::string& gpu_type) {
  std::vector<std::string> query{"sinfo", "--noheader", "--exact", "--format=%P %c %G"};
  if (!partition.empty()) query.push_back("--partition=" + partition);
  PartitionShape shape;
  std::string chosen;
  for (const std::string& line : list_items(ask(query).text, '\n')) {
    std::string name, resources;
    int cpus = 0;
    if (!(std::istringstream(line) >> name >> cpus >> resources)) continue;
    const bool is_default = name.ends_with('*');
    const int gpus = launch::count_gpu_resources(resources, gpu_type);
    if ((partition.empty() && !is_default) || gpus == 0) continue;
    if (std::pair{gpus, cpus} < std::pair{shape.gpus, shape.cpus}) continue;
    shape = {.gpus = gpus, .cpus = cpus};
    chosen = is_default ? name.substr(0, name.size() - 1) : name;
  }
  if (chosen.empty()) return shape;
  shape.cpus_per_gpu = default_cpus_per_gpu({"scontrol", "show", "partition", chosen});
  if (shape.cpus_per_gpu == 0) shape.cpus_per_gpu = default_cpus_per_gpu({"scontrol", "show", "config"});
  return shape;
}

std::string submit(const std::string& script, const std::vector<std::string>& flags) {
  constexpr double kPatience_s = 60;
  need_sbatch();
  const ScriptFile file(script);
  std::vector<std::string> parsable = flags;
  parsable.insert(parsable.begin(), "--parsable");
  std::optional<CommandOutput> answer = command_output(sbatch_command(parsable, file.name()), kPatience_s);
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
  return Subprocess(sbatch_command(flags, file.name())).wait();
}

}  // namespace lockstep::slurm
