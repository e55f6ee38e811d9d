#include "core/system/subprocess.h"

#include <fcntl.h>
#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <csignal>
#include <thread>

namespace lockstep {

namespace {

constexpr int kCannotRun = 127;  // as in a shell

std::vector<char*> pointers_to(std::vector<std::string>& arguments) {
  std::vector<char*> argv(arguments.size() + 1, nullptr);
  for (std::size_t i = 0; i < arguments.size(); ++i) argv[i] = arguments[i].data();
  return argv;
}

}  // namespace

void replace_process(std::vector<std::string> arguments) {
  ::execvp(arguments.at(0).c_str(), pointers_to(arguments).data());
}

Subprocess::Subprocess(std::vector<std::string> arguments, const Options& options)
    : own_group_(options.own_group) {
  const std::vector<char*> argv = pointers_to(arguments);
  posix_spawn_file_actions_t files;
  posix_spawn_file_actions_init(&files);
  for (const auto [child, parent] : options.redirects) {
    if (parent == kDevNull)
      posix_spawn_file_actions_addopen(&files, child, "/dev/null", O_RDWR, 0);
    else if (parent == kClosed)
      posix_spawn_file_actions_addclose(&files, child);
    else
      posix_spawn_file_actions_adddup2(&files, parent, child);
  }
  posix_spawnattr_t attributes;
  posix_spawnattr_init(&attributes);
  if (own_group_) posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETPGROUP);
  start_error_ =
      arguments.empty() ? ENOENT : posix_spawnp(&pid_, argv[0], &files, &attributes, argv.data(), environ);
  posix_spawnattr_destroy(&attributes);
  posix_spawn_file_actions_destroy(&files);
  if (start_error_ != 0) exit_code_ = kCannotRun;
}

void Subprocess::reap(int flags) {
  if (exit_code_) return;
  int status = 0;
  const pid_t ended = ::waitpid(pid_, &status, flags);
  if (ended > 0)
    exit_code_ = WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
  else if (ended < 0 && errno != EINTR)
    exit_code_ = 0;  // SIGCHLD is ignored, so the kernel has discarded the status
}

int Subprocess::wait() {
  while (!exit_code_) reap(0);
  return *exit_code_;
}

std::optional<int> Subprocess::wait_for(double timeout_s) {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::duration<double>(timeout_s);
  for (reap(WNOHANG); !exit_code_ && std::chrono::steady_clock::now() < deadline; reap(WNOHANG))
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
  return exit_code_;
}

void Subprocess::signal(int number) const {
  if (!exit_code_) ::kill(own_group_ ? -pid_ : pid_, number);
}

}  // namespace lockstep
