#include "launch/ranks/wrapper.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <thread>

#include "core/error.h"
#include "core/system/exit_codes.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/signals.h"
#include "core/system/subprocess.h"
#include "core/system/wrapped_rank.h"
#include "launch/ranks/gpu_binding.h"
#include "launch/ranks/job_rank.h"
#include "launch/ranks/job_status.h"
#include "launch/ranks/signal_queue.h"

namespace lockstep::launch {

namespace {

/// In the child. The rank leads a process group, which stands for a terminal's foreground group.
void prepare_supervised_rank(const std::optional<Attachment>& attachment, int rank, pid_t wrapper) {
  ::setsid();  // as under torchrun: on a busy machine, Linux divides the CPU time among sessions
  if (rank != 0) ::dup2(::open("/dev/null", O_RDWR | O_CLOEXEC), STDIN_FILENO);  // Hydra's would never end
  if (attachment) {
    const auto [input, output, error] = attachment->streams;
    // Any rank may open a debugger on the terminal, but several must not split a file among them.
    if (rank == 0 || ::isatty(input) != 0) ::dup2(input, STDIN_FILENO);
    ::dup2(output, STDOUT_FILENO);
    ::dup2(error, STDERR_FILENO);
  }
  ::setenv(kWrapperVariable, std::to_string(wrapper).c_str(), 1);
  std::signal(SIGPIPE, SIG_DFL);
}

/// Replaces the wrapper's child process with the rank.
[[noreturn]] void become_rank(const RankOrder& order) {
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  change_environment(order.environment);
  block_only(order.handles_stops ? kStopSignals : std::span<const int>());
  replace_process(order.command);
  throw Error(Fault::config, "cannot run '" + order.command.front() + "': " + std::strerror(errno),
              "install Lockstep on a file system that all nodes share");
}

class RankWrapper {
 public:
  explicit RankWrapper(const RankOrder& order) : attachment_(attach_to_supervisor(order.socket)) {
    if (!order.exit_file.empty()) job_.emplace(order.exit_file);
    std::signal(SIGPIPE, SIG_IGN);
    // mpirun puts its own directory first, which could hide the user's nvidia-smi.
    if (const auto path = order.environment.find("PATH"); path != order.environment.end() && path->second)
      ::setenv("PATH", path->second->c_str(), 1);
    const auto binding = order.environment.find(kBindingVariable);
    bind_near_gpu(binding != order.environment.end() ? binding->second.value_or("") : "");
    const pid_t wrapper = ::getpid();
    child_ = ::fork();
    if (child_ < 0)
      throw Error(Fault::device, std::string("cannot start a rank: ") + std::strerror(errno),
                  "start fewer ranks, or raise `ulimit -u`");
    if (child_ == 0) {
      if (job_)
        job_->prepare_rank();
      else
        prepare_supervised_rank(attachment_, rank_, wrapper);
      become_rank(order);
    }
    if (attachment_)
      for (const int stream : attachment_->streams) ::close(stream);
  }

  int run() {
    if (!job_) return run_for_supervisor();
    const int status = wait_for_rank();
    return job_->finish(WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status));
  }

 private:
  int run_for_supervisor() {
    const char* const step = environment_variable("SLURM_STEP_ID");
    report(RankReport::Kind::started, step != nullptr ? static_cast<int>(std::strtol(step, nullptr, 10)) : 0);
    const int status = wait_for_rank();
    const bool killed = WIFSIGNALED(status);
    const int value = killed ? WTERMSIG(status) : WEXITSTATUS(status);
    if (killed || aborted_) ::kill(-child_, SIGKILL);  // its data loader workers
    using Kind = RankReport::Kind;
    report(killed ? Kind::killed : aborted_ ? Kind::aborted : Kind::exited, value);
    const bool stopped = !killed && !aborted_ && value == kStoppedExitCode;  // no failure for a launcher
    if (killed && is_under_slurm_pmix())  // the supervisor ends the step; see comm/failure/pmix_keeper.h
      std::this_thread::sleep_for(std::chrono::duration<double>(JobStatus::kSurvivors_s));
    if (!attachment_) return killed ? 128 + value : stopped ? 0 : value;
    // Until the supervisor ends the job, the launcher must not see an exit: it would kill the other ranks.
    for (char ignored = 0; ::read(attachment_->socket, &ignored, 1) > 0;) continue;
    return 0;
  }

  int wait_for_rank() {
    std::array<pollfd, 2> sources{
        {{signals_.descriptor(), POLLIN, 0}, {attachment_ ? attachment_->socket : -1, POLLIN, 0}}};
    for (int status = 0;;) {
      const bool ended = ::waitpid(child_, &status, WNOHANG) == child_;
      if (!ended) ::poll(sources.data(), sources.size(), -1);
      while (const int number = signals_.next()) {
        aborted_ = aborted_ || number == kAbortSignal;
        if (number != kAbortSignal && number != SIGCHLD && !ended) forward(number);
      }
      if (ended) return status;
      if (sources[1].revents == 0) continue;
      char number = SIGKILL;
      if (::read(sources[1].fd, &number, 1) != 1) sources[1].fd = -1;  // the supervisor has ended the job
      forward(number);
    }
  }

  /// A terminal sends its signals to the whole group.
  void forward(int number) const {
    const bool to_group =
        number == SIGINT || number == SIGQUIT || number == SIGSTOP || number == SIGCONT || number == SIGKILL;
    if (!to_group || ::kill(-child_, number) != 0) ::kill(child_, number);  // it may have no group yet
    if (job_) job_->record_signal(number);
  }

  void report(RankReport::Kind kind, int value) const {
    const std::string text = report_text({kind, rank_, value, this_host()});
    write_fully(attachment_ ? attachment_->socket : STDERR_FILENO, text);
  }

  SignalQueue signals_{{SIGINT, SIGTERM, SIGHUP, SIGUSR1, SIGUSR2, SIGQUIT, kAbortSignal}};
  std::optional<Attachment> attachment_;
  std::optional<JobRank> job_;
  int rank_ = read_launch().rank;
  pid_t child_ = -1;
  bool aborted_ = false;
};

}  // namespace

int wrap_rank(const RankOrder& order) { return RankWrapper(order).run(); }

}  // namespace lockstep::launch
