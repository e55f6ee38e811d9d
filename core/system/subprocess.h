// Starts and waits for another program. Uses posix_spawn, which is safe while MPI or CUDA is active because
// it does not copy this process's memory.
#pragma once

#include <sys/types.h>

#include <optional>
#include <string>
#include <vector>

namespace lockstep {

/// Executes `arguments[0]`, looked up in PATH, in this process. Returns only if that fails, with errno set.
void replace_process(std::vector<std::string> arguments);

/// The destructor neither kills the child nor waits for it, so a child may outlive this process.
class Subprocess {
 public:
  static constexpr int kDevNull = -1, kClosed = -2;
  /// The child's descriptor `child` becomes a copy of `parent`, or kDevNull, or kClosed.
  struct Redirect {
    int child;
    int parent;
  };
  struct Options {
    std::vector<Redirect> redirects;  ///< applied in order; other descriptors are inherited
    /// With its own process group, Ctrl-C does not reach the child, and signal() reaches its children too.
    bool own_group;
  };

  /// Starts `arguments[0]`, looked up in PATH. If that fails, start_error() is set and the exit code is 127.
  explicit Subprocess(std::vector<std::string> arguments, const Options& options = {});
  Subprocess(const Subprocess&) = delete;
  Subprocess& operator=(const Subprocess&) = delete;

  /// An errno value, or 0 if the program started.
  [[nodiscard]] int start_error() const noexcept { return start_error_; }
  /// Blocks until the child exits. Returns its exit code, or 128 plus the number of the signal that ended it.
  int wait();
  /// The same, or nothing if it is still running after `timeout_s`.
  [[nodiscard]] std::optional<int> wait_for(double timeout_s);
  /// Does nothing once a wait has returned the exit code, because the process ID may have been reused.
  void signal(int number) const;

 private:
  void reap(int flags);

  pid_t pid_ = -1;
  bool own_group_;
  int start_error_ = 0;
  std::optional<int> exit_code_;
};

}  // namespace lockstep
