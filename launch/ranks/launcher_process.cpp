#include "launch/ranks/launcher_process.h"

#include <fcntl.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstring>

#include "core/error.h"
#include "core/system/subprocess.h"
#include "launch/ranks/signal_queue.h"

namespace lockstep::launch {

namespace {

Error cannot_launch(const std::string& launcher, int error) {
  return {Fault::config, "cannot run '" + launcher + "': " + std::strerror(error),
          "install the launcher of the MPI library that `lockstep --version` prints, or load its module"};
}

/// In the child; returns if it fails.
void become_launcher(const LaunchCommand& launch, const std::vector<std::string>& words, int output,
                     int error) {
  ::setsid();
  if (launch.is_srun) ::prctl(PR_SET_PDEATHSIG, SIGTERM);  // its wrappers are not attached
  if (!launch.is_srun) ::dup2(::open("/dev/null", O_RDWR | O_CLOEXEC), STDIN_FILENO);
  ::dup2(output, STDOUT_FILENO);
  ::dup2(error, STDERR_FILENO);
  change_environment(launch.of_launcher);
  // Slurm and systemd signal every process, and mpirun would kill the ranks before they have saved.
  constexpr int kShielded[] = {SIGINT, SIGTERM, SIGHUP};
  block_only(launch.is_srun ? std::span<const int>() : kShielded);
  replace_process(words);
}

}  // namespace

LauncherProcess::LauncherProcess(const LaunchCommand& launch, const std::vector<std::string>& program) {
  std::vector<std::string> words = launch.words;
  words.insert(words.end(), program.begin(), program.end());
  std::array<int, 2> output{}, error{}, failure{};
  for (auto* ends : {&output, &error, &failure})
    if (::pipe2(ends->data(), O_CLOEXEC) != 0) throw cannot_launch(words.front(), errno);
  pid_ = ::fork();
  if (pid_ < 0) throw cannot_launch(words.front(), errno);
  if (pid_ == 0) {
    become_launcher(launch, words, output[1], error[1]);
    write_fully(failure[1], std::string(1, static_cast<char>(errno)));
    ::_exit(1);
  }
  for (const int end : {output[1], error[1], failure[1]}) ::close(end);
  pipes_ = {output[0], error[0]};
  for (const int end : pipes_) ::fcntl(end, F_SETFL, O_NONBLOCK);
  unsigned char reason = 0;
  const bool failed = ::read(failure[0], &reason, 1) == 1;
  ::close(failure[0]);
  if (failed) throw cannot_launch(words.front(), reason);
}

LauncherProcess::~LauncherProcess() {
  signal(SIGKILL);
  for (const int end : pipes_) ::close(end);
}

std::string LauncherProcess::read(int stream) {
  int& end = pipes_.at(static_cast<std::size_t>(stream - 1));
  std::array<char, 65536> bytes;
  const ssize_t size = ::read(end, bytes.data(), bytes.size());
  if (size > 0) return {bytes.data(), static_cast<std::size_t>(size)};
  if (size == 0) {
    ::close(end);
    end = -1;
  }
  return "";
}

std::optional<int> LauncherProcess::exit_code() {
  if (int status = 0; !exit_code_ && ::waitpid(pid_, &status, WNOHANG) == pid_)
    exit_code_ = WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
  return exit_code_;
}

void LauncherProcess::signal(int number) const {
  if (!exit_code_) ::kill(pid_, number);
}

}  // namespace lockstep::launch
