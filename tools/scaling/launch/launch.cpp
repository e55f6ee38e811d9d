#include "tools/scaling/launch/launch.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/subprocess.h"
#include "tools/scaling/study.h"
#include "trainer/report/run_files.h"

namespace lockstep::scaling {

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

/// Returns the exit code. Launchers pass SIGUSR1, Slurm's warning of the time limit, to the ranks, which then
/// have until that limit to save; a launcher may miss it while it starts. On SIGTERM they kill the ranks, so
/// a launch that `checkpoints` gets SIGUSR1 for every stop request.
int await(Subprocess& child, const trainer::SignalWatch& signals, bool checkpoints) {
  constexpr std::chrono::seconds kWarnEvery{10};
  Clock::time_point first{}, sent{};
  while (!child.wait_for(0.05)) {
    if (signals.name().empty()) continue;
    const bool warned = signals.name() == "SIGUSR1", gently = warned || checkpoints;
    if (first == Clock::time_point{}) first = Clock::now();
    if (sent == Clock::time_point{} || (gently && Clock::now() - sent > kWarnEvery)) {
      sent = Clock::now();
      child.signal(gently ? SIGUSR1 : SIGTERM);
    } else if (!warned && Clock::now() - first > (checkpoints ? kCheckpointPatience : kPatience)) {
      child.signal(SIGKILL);
    }
  }
  return child.wait();
}

std::vector<std::string> placement_options(const RankLauncher& launcher, int ranks) {
  if (launcher.ranks_per_node <= 0) return {};
  const int each = std::min(ranks, launcher.ranks_per_node);
  const std::string nodes = "--nodes=" + std::to_string((ranks + each - 1) / each),
                    count = std::to_string(each);
  if (!launcher.placement) return {nodes};
  if (launcher.placement == slurm::JobLauncher::Kind::srun) return {nodes, "--ntasks-per-node=" + count};
  if (launcher.placement == slurm::JobLauncher::Kind::hydra) return {"-ppn", count};
  return {"--map-by", "ppr:" + count + ":node:PE=" + std::to_string(launcher.cores_per_rank)};
}

/// Any other exit code is a script's if the ranks `recorded` it, and otherwise the launcher's own.
Fault fault_of(int code, bool recorded) {
  for (const Fault fault : {Fault::config, Fault::data, Fault::device, Fault::checkpoint, Fault::diverged,
                            Fault::internal, Fault::busy, Fault::unfit, Fault::communication})
    if (code == static_cast<int>(fault)) return fault;
  return recorded ? Fault::config : Fault::communication;
}

std::string last_output(const std::string& log) {
  std::ifstream file(log);
  std::string last;
  for (std::string line; std::getline(file, line);)
    if (line.find_first_not_of(" -\t") != std::string::npos) last = line;  // Open MPI ends with a rule
  return last;
}

/// The ranks' own record is preferred, because a launcher may report the exit code of a rank that it killed.
Error launch_error(int code, const trainer::RunOutcome& outcome, int ranks, const std::string& log) {
  const bool recorded = outcome.status == "failed";
  if (recorded) code = outcome.exit_code.value_or(code);
  return {fault_of(code, recorded),
          "the launch on " + ranks_text(ranks) + " failed with exit code " + std::to_string(code) + ": " +
              (recorded ? readable(outcome.reason) : excerpt(last_output(log))),
          recorded && !outcome.hint.empty() ? outcome.hint : "see the full output in " + log};
}

std::vector<std::string> command_line(const RankLauncher& launcher, int ranks,
                                      const std::vector<std::string>& arguments,
                                      const std::string& error_file) {
  std::vector<std::string> all{launcher.program, "-n", std::to_string(ranks)};
  // Set by each rank, because launchers differ in which variables they pass to other nodes.
  const std::vector<std::string> with_error_file{"sh", "-c", R"(export LOCKSTEP_ERROR_FILE="$0"; exec "$@")",
                                                 error_file};
  for (const auto& part : {placement_options(launcher, ranks), launcher.options, launcher.prefix,
                           with_error_file, launcher.command, arguments})
    all.insert(all.end(), part.begin(), part.end());
  if (launcher.checkpoints && launcher.program != "srun" && std::getenv("SLURM_JOB_ID") != nullptr)
    all.insert(all.begin(), {"sh", "-c", kShieldLauncher, "sh"});
  return all;
}

}  // namespace

void run_launch(const RankLauncher& launcher, int ranks, const std::vector<std::string>& arguments,
                const std::string& directory, const trainer::SignalWatch& signals) {
  const std::string log = directory + "/launch.log", error_file = directory + "/error.json";
  const std::string earlier_launch = trainer::read_outcome(directory).launch;
  ::unlink(error_file.c_str());
  const int output = ::open(log.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
  if (output < 0)
    throw Error(Fault::config, "cannot write '" + log + "': " + std::strerror(errno),
                "choose another --output");
  // In the process group of this process, so that Ctrl-C reaches it.
  Subprocess child(
      command_line(launcher, ranks, arguments, std::filesystem::absolute(error_file)),
      {.redirects = {
           {STDOUT_FILENO, output}, {STDERR_FILENO, output}, {STDIN_FILENO, Subprocess::kDevNull}}});
  ::close(output);
  if (child.start_error() != 0)
    throw Error(Fault::config,
                "cannot run '" + excerpt(launcher.program) + "': " + std::strerror(child.start_error()),
                "install it or load its module; --launcher takes mpirun or srun");
  const int code = await(child, signals, launcher.checkpoints);
  if (code == 0 || !signals.name().empty()) return;
  // error.json has the error that the ranks printed. The launcher may have killed them before that.
  trainer::RunOutcome outcome = trainer::read_outcome(directory, "error.json");
  const trainer::RunOutcome of_run = trainer::read_outcome(directory);
  if (outcome.status != "failed" && of_run.launch != earlier_launch) outcome = of_run;
  throw launch_error(code, outcome, ranks, log);
}

}  // namespace lockstep::scaling
