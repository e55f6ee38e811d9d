#include "cli/scale/scale_launch.h"

#include <fcntl.h>
#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <thread>

#include "cli/installation.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "tools/scaling/study.h"

namespace lockstep::cli {

namespace {

using Clock = std::chrono::steady_clock;

/// Launchers end their ranks within seconds.
constexpr std::chrono::seconds kPatience{30};
constexpr std::chrono::seconds kCheckpointPatience{900};

/// Executes an mpirun command with SIGTERM blocked for it and its daemons, like slurm/script/mpirun.sh. Slurm
/// signals every process of a cancelled job, and they would kill the ranks within 2 s.
constexpr const char* kShieldLauncher = R"sh(shield='env --block-signal=TERM'
$shield true 2>/dev/null || exec "$@"
bin=$(dirname "$(command -v "$1")")
if daemon=$(PATH=$bin:$PATH; command -v orted); then export OMPI_MCA_orte_launch_agent="$shield $daemon"; fi
if daemon=$(PATH=$bin:$PATH; command -v prted); then export PRTE_MCA_prte_launch_agent="$shield $daemon"; fi
exec $shield "$@")sh";

/// In the process group of this one, so that Ctrl-C reaches it.
pid_t start(const std::vector<std::string>& words, const std::string& log) {
  std::vector<char*> arguments;
  for (const std::string& word : words) arguments.push_back(const_cast<char*>(word.c_str()));
  arguments.push_back(nullptr);
  posix_spawn_file_actions_t files;
  posix_spawn_file_actions_init(&files);
  posix_spawn_file_actions_addopen(&files, STDIN_FILENO, "/dev/null", O_RDONLY, 0);
  posix_spawn_file_actions_addopen(&files, STDOUT_FILENO, log.c_str(), O_WRONLY | O_CREAT | O_TRUNC, 0644);
  posix_spawn_file_actions_adddup2(&files, STDOUT_FILENO, STDERR_FILENO);
  pid_t child = -1;
  const int refused = posix_spawnp(&child, arguments[0], &files, nullptr, arguments.data(), environ);
  posix_spawn_file_actions_destroy(&files);
  if (refused == 0) return child;
  throw Error(Fault::config, "cannot run '" + excerpt(words.front()) + "': " + std::strerror(refused),
              "install it or load its module; --launcher takes mpirun or srun");
}

/// The exit code, as a shell counts it. Launchers pass SIGUSR1, Slurm's warning of the time limit, to the
/// ranks, which then have until that limit to save; a launcher may miss it while it starts. On SIGTERM
/// they kill the ranks, so a launch that `checkpoints` gets SIGUSR1 for every stop request.
int await(pid_t child, const trainer::SignalWatch& signals, bool checkpoints) {
  constexpr std::chrono::seconds kWarnEvery{10};
  int status = 0;
  Clock::time_point first{}, told{};
  while (::waitpid(child, &status, WNOHANG) == 0) {
    std::this_thread::sleep_for(std::chrono::milliseconds(50));
    if (signals.name().empty()) continue;
    const bool warned = signals.name() == "SIGUSR1", gently = warned || checkpoints;
    if (first == Clock::time_point{}) first = Clock::now();
    if (told == Clock::time_point{} || (gently && Clock::now() - told > kWarnEvery)) {
      told = Clock::now();
      ::kill(child, gently ? SIGUSR1 : SIGTERM);
    } else if (!warned && Clock::now() - first > (checkpoints ? kCheckpointPatience : kPatience)) {
      ::kill(child, SIGKILL);
    }
  }
  return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

std::vector<std::string> placement_options(const RankLauncher& starter, int ranks) {
  if (starter.ranks_per_node <= 0) return {};
  const int each = std::min(ranks, starter.ranks_per_node);
  const std::string nodes = "--nodes=" + std::to_string((ranks + each - 1) / each),
                    count = std::to_string(each);
  if (!starter.placement) return {nodes};
  if (starter.placement == JobLauncher::Kind::srun) return {nodes, "--ntasks-per-node=" + count};
  if (starter.placement == JobLauncher::Kind::hydra) return {"-ppn", count};
  return {"--map-by", "ppr:" + count + ":node:PE=" + std::to_string(starter.cores_per_rank)};
}

/// The fault that an exit code stands for; one of the launcher's own is about communication.
Fault fault_of(int code) {
  for (const Fault fault : {Fault::config, Fault::data, Fault::device, Fault::checkpoint, Fault::diverged})
    if (code == static_cast<int>(fault)) return fault;
  return Fault::communication;
}

/// What the program, or else its launcher, said was wrong.
Error error_of(int code, int ranks, const std::string& log) {
  std::ifstream file(log);
  std::string what, cure, last;
  for (std::string line; std::getline(file, line);) {
    if (what.empty() && line.starts_with("lockstep: ")) what = line.substr(std::strlen("lockstep: "));
    if (cure.empty() && line.starts_with("  hint: ")) cure = line.substr(std::strlen("  hint: "));
    if (line.find_first_not_of(" -\t") != std::string::npos) last = line;
  }
  return {fault_of(code),
          "the launch on " + scaling::ranks_text(ranks) + " failed with exit code " + std::to_string(code) +
              ": " + (what.empty() ? excerpt(last) : readable(what)),
          cure.empty() ? "see the full output in " + log : cure};
}

}  // namespace

void run_launch(const RankLauncher& starter, int ranks, const std::vector<std::string>& words,
                const std::string& log, const trainer::SignalWatch& signals) {
  std::vector<std::string> all{starter.program, "-n", std::to_string(ranks)};
  const std::vector<std::string> command =
      starter.command.empty() ? std::vector<std::string>{program_path().string()} : starter.command;
  for (const auto& part :
       {placement_options(starter, ranks), starter.options, starter.prefix, command, words})
    all.insert(all.end(), part.begin(), part.end());
  if (starter.checkpoints && starter.program != "srun" && std::getenv("SLURM_JOB_ID") != nullptr)
    all.insert(all.begin(), {"sh", "-c", kShieldLauncher, "sh"});
  const int code = await(start(all, log), signals, starter.checkpoints);
  if (code != 0 && signals.name().empty()) throw error_of(code, ranks, log);
}

}  // namespace lockstep::cli
