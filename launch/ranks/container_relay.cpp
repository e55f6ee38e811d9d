#include "launch/ranks/container_relay.h"

#include <fcntl.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <csignal>
#include <cstdlib>

#include "launch/ranks/signal_queue.h"

namespace lockstep::launch {
namespace {

/// The file descriptor to which launch/container.sh writes its process ID.
constexpr int kEntryReport = 9;

bool is_terminal_job() {
  const int terminal = ::open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC);
  if (terminal < 0) return false;
  const bool is_foreground = ::tcgetpgrp(terminal) == ::getpgrp();
  ::close(terminal);
  return is_foreground;
}

/// Forwards signals until the runtime exits, and returns its wait status. Signals go to the runtime until the
/// entry script has reported its process ID, and then to that process.
int relay_until_exit(pid_t runtime, int report, const sigset_t& signals) {
  pid_t target = runtime;
  for (int status = 0;;) {
    if (::waitpid(runtime, &status, WNOHANG) == runtime) return status;
    siginfo_t signal{};
    if (::sigwaitinfo(&signals, &signal) < 0 || signal.si_signo == SIGCHLD) continue;
    if (signal.si_code == SI_KERNEL) continue;  // the terminal has signalled the whole group
    if (std::array<char, 16> text{}; ::read(report, text.data(), text.size() - 1) > 0) {
      // A process ID from another PID namespace is useless. It is recognised by its different process group.
      const auto entry = static_cast<pid_t>(std::strtol(text.data(), nullptr, 10));
      if (entry > 0 && ::getpgid(entry) == ::getpgrp()) target = entry;
    }
    ::kill(target, signal.si_signo);
  }
}

}  // namespace

void relay_signals_from_terminal_job() {
  std::array<int, 2> report{};
  if (!is_terminal_job() || ::fcntl(kEntryReport, F_GETFD) >= 0) return;
  if (::pipe2(report.data(), O_CLOEXEC | O_NONBLOCK) != 0) return;
  sigset_t signals, before;
  ::sigemptyset(&signals);
  for (const int number : {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGCHLD})
    ::sigaddset(&signals, number);
  ::sigprocmask(SIG_BLOCK, &signals, &before);
  if (const pid_t runtime = ::fork(); runtime > 0) {
    const int status = relay_until_exit(runtime, report[0], signals);
    if (WIFSIGNALED(status) && WTERMSIG(status) == SIGINT) raise_by_default(SIGINT);
    std::_Exit(WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status));
  } else if (runtime == 0) {
    ::prctl(PR_SET_PDEATHSIG, SIGKILL);
    ::dup2(report[1], kEntryReport);
    ::fcntl(kEntryReport, F_SETFD, 0);
    ::setenv("LOCKSTEP_ENTRY_REPORTS", "1", 1);
  }
  ::sigprocmask(SIG_SETMASK, &before, nullptr);
}

}  // namespace lockstep::launch
