// The launcher as a child of the supervisor, out of reach of the terminal's signals.
#pragma once

#include <sys/types.h>

#include <array>
#include <optional>
#include <string>
#include <vector>

#include "launch/ranks/launch_command.h"

namespace lockstep::launch {

class LauncherProcess {
 public:
  /// Only srun gets standard input. Throws Fault::config if the launcher cannot be executed.
  LauncherProcess(const LaunchCommand& launch, const std::vector<std::string>& program);
  ~LauncherProcess();
  LauncherProcess(const LauncherProcess&) = delete;
  LauncherProcess& operator=(const LauncherProcess&) = delete;

  /// The pipe from its STDOUT_FILENO or STDERR_FILENO; -1 once read() has reached the end.
  [[nodiscard]] int pipe(int stream) const { return pipes_.at(static_cast<std::size_t>(stream - 1)); }
  /// Does not block.
  [[nodiscard]] std::string read(int stream);
  /// Empty while it runs. 128 plus the number of a signal that ended it.
  [[nodiscard]] std::optional<int> exit_code();
  void signal(int number) const;

 private:
  pid_t pid_ = -1;
  std::array<int, 2> pipes_{-1, -1};
  std::optional<int> exit_code_;
};

}  // namespace lockstep::launch
