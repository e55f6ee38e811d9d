#include "launch/ranks/supervisor.h"

#include <fcntl.h>
#include <poll.h>
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <list>
#include <random>
#include <utility>

#include "core/error.h"
#include "core/system/command_output.h"
#include "core/system/exit_codes.h"
#include "core/system/host_clock.h"
#include "core/system/signals.h"
#include "job/report/run_status.h"
#include "launch/ranks/job_status.h"
#include "launch/ranks/launcher_process.h"
#include "launch/ranks/messages.h"
#include "launch/ranks/signal_queue.h"

namespace lockstep::launch {

namespace {

constexpr double kRemoteOutput_s = 1;  // for an error message that is still in flight from another node
constexpr double kLauncherExit_s = 5;
constexpr double kScancel_s = 10;
constexpr int kPollEvery_ms = 100;

/// SIGHUP stays ignored under nohup.
std::vector<int> supervised_signals() {
  std::vector<int> signals{SIGINT, SIGTERM, SIGUSR1, SIGUSR2, SIGQUIT, SIGTSTP};
  struct sigaction hangup = {};
  ::sigaction(SIGHUP, nullptr, &hangup);
  if (hangup.sa_handler != SIG_IGN) signals.push_back(SIGHUP);
  return signals;
}

/// Returns the command that starts the wrapper of a rank. In a container, the wrapper runs inside too, and
/// starts its own executable as the rank.
std::vector<std::string> wrapper_command(const LaunchCommand& launch, RankOrder order) {
  std::vector<std::string> words = launch.container;
  if (words.empty())
    words.push_back(order.command.front());
  else
    order.command.front().clear();
  words.emplace_back(kWrapperCommand);
  for (const std::string& argument : encode_order(order)) words.push_back(argument);
  return words;
}

class Supervisor {
 public:
  Supervisor(const LaunchCommand& launch, const RankOrder& order, const ExplainKill& explain)
      : launch_(launch),
        explain_(explain),
        handles_stops_(order.handles_stops),
        listener_(order.socket.empty() ? -1 : listen_for_wrappers(order.socket)),
        launcher_(launch, wrapper_command(launch, order)),
        status_(launch.ranks) {}

  ~Supervisor() {
    ::close(listener_);
    for (const Wrapper& wrapper : wrappers_) ::close(wrapper.socket);
  }
  Supervisor(const Supervisor&) = delete;
  Supervisor& operator=(const Supervisor&) = delete;

  LaunchEnd run() {
    while ((!launcher_.exit_code() || !wrappers_.empty()) && now_s() < give_up_at_s_) {
      wait_for_event();
      while (const int number = signals_.next()) on_signal(number);
      for (Wrapper& wrapper : wrappers_) read_wrapper(wrapper);
      wrappers_.remove_if([](const Wrapper& each) { return each.socket < 0; });
      read_launcher();
      if (status_.all_started())
        for (const int number : std::exchange(undelivered_, {})) deliver(number);
      const bool complete = status_.all_ended() && attached_ > 0;  // attached wrappers wait for the end
      if (complete || now_s() >= end_at_s_ || launcher_.exit_code()) end_job();
    }
    while (read_launcher()) continue;
    return {exit_code(), was_signalled_};
  }

 private:
  struct Wrapper {
    int socket;
    ReportFilter filter = {};
    std::optional<RankReport> last = {};
  };

  void wait_for_event() {
    std::vector<pollfd> sources{{listener_, POLLIN, 0}};
    for (const int other :
         {signals_.descriptor(), launcher_.pipe(STDOUT_FILENO), launcher_.pipe(STDERR_FILENO)})
      sources.push_back({other, POLLIN, 0});
    for (const Wrapper& wrapper : wrappers_) sources.push_back({wrapper.socket, POLLIN, 0});
    ::poll(sources.data(), sources.size(), kPollEvery_ms);
    const int socket = sources.front().revents != 0 ? accept_wrapper(listener_) : -1;
    if (socket < 0) return;
    ++attached_;
    wrappers_.push_back({socket});
    if (ending_) ::shutdown(socket, SHUT_WR);
  }

  void read_wrapper(Wrapper& wrapper) {
    std::array<char, 1024> bytes;
    const ssize_t size = ::recv(wrapper.socket, bytes.data(), bytes.size(), MSG_DONTWAIT);
    if (size < 0 && errno == EAGAIN) return;
    std::vector<RankReport> reports;
    if (size > 0) {
      static_cast<void>(wrapper.filter.feed({bytes.data(), static_cast<std::size_t>(size)}, reports));
    } else {
      ::close(std::exchange(wrapper.socket, -1));
      if (wrapper.last && wrapper.last->kind == RankReport::Kind::started)  // its rank has died with it
        reports.push_back({RankReport::Kind::killed, wrapper.last->rank, SIGKILL, wrapper.last->host});
    }
    for (const RankReport& report : reports) {
      wrapper.last = report;
      if (!ending_) on_report(report);
    }
  }

  /// Returns whether there was any output.
  bool read_launcher() {
    const std::string output = launcher_.read(STDOUT_FILENO), errors = launcher_.read(STDERR_FILENO);
    std::vector<RankReport> reports;
    const std::string text = filter_.feed(errors, reports);
    if (!muted_) {
      write_fully(STDOUT_FILENO, output);
      write_fully(STDERR_FILENO, text);
    }
    for (const RankReport& report : reports) {
      has_remote_ranks_ = true;
      if (report.kind == RankReport::Kind::started) step_ = report.value;
      on_report(report);
    }
    return !output.empty() || !errors.empty();
  }

  void on_report(const RankReport& report) {
    if (muted_) return;
    if (const std::string message = status_.add(report); !message.empty())
      write_fully(STDERR_FILENO, "\nlockstep: " + message + cause_of_kill(report) + "\n");
    if (const auto patience_s = status_.patience_s())
      end_at_s_ = std::min(end_at_s_, now_s() + *patience_s + (has_remote_ranks_ ? kRemoteOutput_s : 0));
  }

  [[nodiscard]] std::string cause_of_kill(const RankReport& report) const {
    if (report.value != SIGKILL) return "";
    const std::string cause = explain_ ? explain_(report) : "";
    return cause.empty() ? "; the node may have run out of memory" : "\n  hint: " + cause;
  }

  void on_signal(int number) {
    if (number == SIGCHLD) return;
    if (number == SIGTSTP) return suspend();
    was_signalled_ = true;
    status_.expect_signal(number);
    const bool is_repeated = number == SIGINT && std::exchange(interrupted_, true);
    const bool reaches_ranks = status_.all_started() && (attached_ > 0 || launch_.is_srun);
    if (status_.none_started() || status_.all_ended() || (is_repeated && !reaches_ranks)) {
      if (!status_.all_ended() && ended_by_ == 0) ended_by_ = number;
      return end_job();
    }
    undelivered_.push_back(number);
  }

  /// Ctrl-Z. The ranks are in another session, where SIGTSTP would be ignored.
  void suspend() {
    const bool reaches_ranks = status_.all_started() && (attached_ > 0 || launch_.is_srun);
    if (reaches_ranks) deliver(SIGSTOP);
    raise_by_default(SIGTSTP);
    if (reaches_ranks) deliver(SIGCONT);
  }

  /// A stop signal to some of the ranks stops all of them.
  void deliver(int number) {
    const auto byte = static_cast<char>(number);
    for (const Wrapper& wrapper : wrappers_) ::send(wrapper.socket, &byte, 1, MSG_NOSIGNAL | MSG_DONTWAIT);
    if (attached_ > 0) return;
    if (const auto job = read_slurm_job(); job && launch_.is_srun) {
      const auto answer = command_output(
          {"scancel", fmt::format("--signal={}", number), fmt::format("{}.{}", job->id, step_)}, kScancel_s);
      if ((answer && answer->exit_code == 0) || number == SIGSTOP || number == SIGCONT) return;
    }
    const int passed = number == SIGUSR2 ? SIGUSR2 : SIGUSR1;  // on other signals, launchers kill the ranks
    status_.expect_signal(passed);
    launcher_.signal(passed);
  }

  /// Kills the ranks that still run. What the launcher then prints about them is of no use.
  void end_job() {
    if (std::exchange(ending_, true)) return;
    const bool ended_by_itself =
        launcher_.exit_code() || (status_.all_ended() && has_remote_ranks_ && status_.fatal_signal() == 0);
    muted_ = !ended_by_itself;
    for (const Wrapper& wrapper : wrappers_) ::shutdown(wrapper.socket, SHUT_WR);
    if (launch_.is_srun) launcher_.signal(SIGTERM);
    give_up_at_s_ = now_s() + kLauncherExit_s;
  }

  int exit_code() {
    const int fatal = ended_by_ != 0 ? ended_by_ : status_.fatal_signal();
    if (ended_by_ != 0 && handles_stops_ && status_.none_started() && fatal != SIGQUIT) {
      write_fully(STDERR_FILENO, "lockstep: stopped before the ranks had started\n");
      return kStoppedExitCode;
    }
    if (fatal == SIGINT) raise_by_default(SIGINT);  // so that a shell script ends too
    if (ended_by_ != 0) return 128 + ended_by_;
    if (status_.all_ended() || status_.patience_s()) return status_.exit_code();
    const int code = launcher_.exit_code().value_or(0);
    // Without a launcher, `code` is the exit code of the only wrapper.
    if (launch_.words.empty()) return code != 0 ? code : static_cast<int>(Fault::internal);
    throw Error(Fault::communication,
                fmt::format("'{}' exited with code {} before the ranks had {}", launch_.words.front(), code,
                            status_.all_started() ? "finished" : "started"),
                fmt::format("see its messages above; it was run as `{}`", fmt::join(launch_.words, " ")));
  }

  static constexpr double kNever = 1e300;

  const LaunchCommand& launch_;
  const ExplainKill& explain_;
  bool handles_stops_;
  SignalQueue signals_{supervised_signals()};
  int listener_;
  LauncherProcess launcher_;
  JobStatus status_;
  std::list<Wrapper> wrappers_;  ///< that are attached
  ReportFilter filter_;          ///< of the launcher's standard error
  int attached_ = 0;
  bool has_remote_ranks_ = false;
  int step_ = 0;                  ///< of srun
  std::vector<int> undelivered_;  ///< signals, until all ranks have started
  bool was_signalled_ = false;
  bool interrupted_ = false;
  int ended_by_ = 0;  ///< a signal that could not be left to the ranks
  bool ending_ = false;
  bool muted_ = false;
  double end_at_s_ = kNever;
  double give_up_at_s_ = kNever;
};

}  // namespace

LaunchEnd supervise(const LaunchCommand& launch, const std::vector<std::string>& command, bool handles_stops,
                    const ExplainKill& explain) {
  for (const int stream : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO})
    if (::fcntl(stream, F_GETFD) < 0) ::open("/dev/null", O_RDWR);  // takes the lowest free descriptor
  std::random_device random;
  const std::string socket = launch.is_srun ? "" : fmt::format("lockstep-{:08x}{:08x}", random(), random());
  hand_over_signals();
  Environment of_ranks = launch.of_ranks;
  // A script logs how long its start has taken since this time.
  of_ranks["LOCKSTEP_LAUNCH_TIME"] = fmt::format("{:.3f}", trainer::unix_time_s());
  return Supervisor(launch, {socket, handles_stops, of_ranks, command}, explain).run();
}

}  // namespace lockstep::launch
