#include "analysis/scaling/launch/launch.h"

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

#include "analysis/scaling/study.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/subprocess.h"
#include "job/report/run_files.h"
#include "launch/ranks/launch_command.h"
#include "trainer/setup/host_shards.h"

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

/// Returns whether the launch is settled before it has ended or is interrupted.
bool await_settlement(Subprocess& child, const RankLauncher& launcher, const SignalWatch& signals) {
  // The question reads the whole log, so it is asked less often as the launch gets older.
  constexpr int kQuestionsPerAge = 30;
  const Clock::time_point began = Clock::now();
  Clock::time_point next = began;
  while (launcher.is_settled && signals.name().empty() && !child.wait_for(0.25)) {
    if (Clock::now() < next) continue;
    if (launcher.is_settled()) return true;
    next = Clock::now() + (Clock::now() - began) / kQuestionsPerAge;
  }
  return false;
}

/// Returns the exit code. Launchers pass SIGUSR1, Slurm's warning of the time limit, to the ranks, which then
/// have until that limit to save; a launcher may miss it while it starts. On SIGTERM they kill the ranks, so
/// a launch that `checkpoints` gets SIGUSR1 for every stop request.
int await(Subprocess& child, const SignalWatch& signals, bool checkpoints, bool settled) {
  constexpr std::chrono::seconds kWarnEvery{10};
  Clock::time_point first{}, sent{};
  while (!child.wait_for(0.05)) {
    if (signals.name().empty() && !settled) continue;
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

launch::RankLayout study_layout(const RankLauncher& launcher, int ranks) {
  launch::RankLayout layout;
  if (launcher.cores_per_rank > 0) layout.cpus_per_rank = std::to_string(launcher.cores_per_rank);
  if (launcher.ranks_per_node <= 0) return layout;
  const int each = std::min(ranks, launcher.ranks_per_node);
  layout.nodes = std::to_string((ranks + each - 1) / each);
  if (launcher.fills_nodes) layout.ranks_per_node = std::to_string(each);
  return layout;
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
  launch::LaunchCommand launch =
      launch::launch_command(launcher.launcher, ranks, study_layout(launcher, ranks));
  std::vector<std::string>& words = launch.words;
  if (!launch::is_installed(words.front()))
    throw Error(Fault::config, "cannot run '" + excerpt(words.front()) + "': " + std::strerror(ENOENT),
                "install it or load its module; --launcher takes mpirun or srun");
  if (!launch.is_srun && !launcher.fills_nodes && launcher.options.empty()) launch::share_cores(launch);
  words.insert(words.end(), launcher.options.begin(), launcher.options.end());
  if (launcher.checkpoints && !launch.is_srun && std::getenv("SLURM_JOB_ID") != nullptr)
    words.insert(words.begin(), {"sh", "-c", kShieldLauncher, "sh"});
  launch.of_ranks["LOCKSTEP_ERROR_FILE"] = error_file;
  if (launcher.varies_ranks) launch.of_ranks[trainer::kStudyVariable] = "1";
  // The program starts through sh, because env would mistake a path that contains '=' for a variable.
  std::vector<std::string> program{"sh", "-c", R"(exec "$@")", "sh"};
  for (const auto& part : {launcher.prefix, launcher.command, arguments})
    program.insert(program.end(), part.begin(), part.end());
  return launch::command_line(launch, program);
}

}  // namespace

void run_launch(const RankLauncher& launcher, int ranks, const std::vector<std::string>& arguments,
                const std::string& directory, const SignalWatch& signals) {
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
  const bool settled = await_settlement(child, launcher, signals);
  const int code = await(child, signals, launcher.checkpoints, settled);
  if (code == 0 || settled || !signals.name().empty()) return;
  // error.json has the error that the ranks printed. The launcher may have killed them before that.
  trainer::RunOutcome outcome = trainer::read_outcome(directory, "error.json");
  const trainer::RunOutcome of_run = trainer::read_outcome(directory);
  if (outcome.status != "failed" && of_run.launch != earlier_launch) outcome = of_run;
  throw launch_error(code, outcome, ranks, log);
}

}  // namespace lockstep::scaling
