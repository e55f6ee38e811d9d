#include "launch/ranks/job_rank.h"

#include <fcntl.h>
#include <unistd.h>

#include <chrono>
#include <csignal>
#include <cstdlib>
#include <fstream>
#include <map>
#include <thread>

#include "core/system/exit_codes.h"
#include "core/system/host_name.h"
#include "core/system/input_file.h"
#include "core/system/launcher.h"
#include "core/system/signals.h"
#include "job/files/rescue_token.h"
#include "job/files/run_file_names.h"
#include "job/files/stop_file.h"
#include "job/report/run_files.h"
#include "job/usage/memory_text.h"
#include "job/usage/process_family.h"
#include "launch/ranks/messages.h"
#include "launch/ranks/signal_queue.h"

namespace lockstep::launch {

namespace {

/// Creates the file with `text`, unless it already exists.
void create_file_once(const std::string& path, const std::string& text) {
  const int file = ::open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0666);
  if (file < 0) return;
  write_fully(file, text);
  ::close(file);
}

bool counts_oom_kill(const std::filesystem::path& file) {
  std::ifstream counters = open_if_regular(file);
  for (std::string line; read_line(counters, line);)
    if (line.starts_with("oom_kill ")) return line != "oom_kill 0";
  return false;
}

/// Prints the node's last memory sample for a rank that died of SIGKILL. It prints nothing if the sample is
/// from an earlier launch, or if a script has already reported a killed worker and exited with the same code.
void explain_killed_rank(const std::string& run, int rank) {
  const auto node = trainer::read_node_usage(run, this_host());
  const trainer::RunOutcome outcome = trainer::read_outcome(run);
  const bool is_current = node && node->began_s + node->seconds >= trainer::process_start_s();
  if (is_current && outcome.exit_code != 128 + SIGKILL)
    write_fully(STDERR_FILENO,
                "lockstep: rank " + std::to_string(rank) + " on " + this_host() +
                    " was killed\n  hint: " + trainer::explain_kill(run, this_host(), {.rank = rank}) + "\n");
}

}  // namespace

std::vector<std::string> job_wrapper_arguments(const std::string& exit_file,
                                               const std::vector<std::string>& command) {
  std::vector<std::string> arguments = encode_order({.command = command, .exit_file = exit_file});
  arguments.emplace(arguments.begin(), kWrapperCommand);
  return arguments;
}

void JobRank::prepare_rank() const {
  ::setenv(trainer::kStopFileVariable, (exit_file_ + ".stop").c_str(), 1);
  // The rank ignores the stop signals until it has installed handlers. A container runtime inherits this, and
  // would otherwise die of them. SIGPIPE from the socket of a dead peer must not kill the rank either.
  for (const int number : {SIGTERM, SIGUSR1, SIGUSR2, SIGPIPE}) std::signal(number, SIG_IGN);
  // The batch script ignores these signals, and a rank installs no handler for a signal that is ignored.
  for (const int number : {SIGINT, SIGQUIT, SIGHUP}) std::signal(number, SIG_DFL);
}

void JobRank::record_signal(int number) const {
  const std::map<int, const char*> names{
      {SIGINT, "INT"}, {SIGHUP, "HUP"}, {SIGTERM, "TERM"}, {SIGUSR1, "USR1"}, {SIGUSR2, "USR2"}};
  const std::string stop_file = exit_file_ + ".stop";
  if (names.contains(number) && file_start(stop_file, 1).empty())
    std::ofstream(stop_file, std::ios::app) << names.at(number) << '\n';
}

int JobRank::finish(int code) const {
  if (code == 0) return 0;
  create_file_once(exit_file_, std::to_string(code) + "\n");
  if (code == kStoppedExitCode) return 0;  // Open MPI would hang after this code
  std::ifstream groups("/proc/self/cgroup");
  if (exceeded_memory_limit(groups, "/sys/fs/cgroup"))
    write_fully(STDERR_FILENO, "lockstep: the job exceeded its memory limit on " + this_host() +
                                   ": raise --mem, or use fewer data loader workers\n");
  const Launch launch = read_launch();
  if (code == 128 + SIGKILL)
    explain_killed_rank(std::filesystem::path(exit_file_).parent_path(), launch.rank);
  if (!is_under_slurm_pmix()) return code;
  // The exit of a node's last task can kill the whole step (comm/failure/pmix_keeper.h).
  create_file_once(exit_file_ + ".ended-" + std::to_string(launch.rank), "");
  for (int waited_s = 0; waited_s < trainer::kRescueLimit_s && another_rank_may_save(launch.ranks);
       ++waited_s)
    std::this_thread::sleep_for(std::chrono::seconds(1));
  return code;
}

/// A rescue token is a file that exists while a surviving rank may still save a checkpoint after a failure.
bool JobRank::another_rank_may_save(int ranks) const {
  const std::filesystem::path exit_file = exit_file_;
  const std::string ended_prefix = exit_file.filename().string() + ".ended-";
  bool has_token = false;
  int ended = 0;
  for (const auto& file : directory_entries(exit_file.parent_path())) {
    const std::string name = file.filename();
    if (name.starts_with(trainer::kRescueTokenPrefix)) has_token = true;
    if (name.starts_with(ended_prefix)) ++ended;
  }
  return has_token && ended < ranks;
}

/// Reads the same files as Slurm's plugins for cgroup v1 and v2.
bool exceeded_memory_limit(std::istream& groups, const std::filesystem::path& root) {
  for (std::string line; std::getline(groups, line);) {
    if (!line.contains("/step_")) continue;
    const std::string group = line.substr(line.find('/') + 1);
    if (line.starts_with("0::") && counts_oom_kill(root / group / "memory.events")) return true;
    const bool is_v1 = line.contains(":memory:");
    if (is_v1 && counts_oom_kill(root / "memory" / group / "memory.oom_control")) return true;
  }
  return false;
}

}  // namespace lockstep::launch
