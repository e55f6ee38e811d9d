#include "core/system/command_output.h"

#include <fcntl.h>
#include <poll.h>
#include <unistd.h>

#include <array>
#include <chrono>
#include <csignal>

#include "core/system/subprocess.h"

namespace lockstep {

namespace {

using Clock = std::chrono::steady_clock;

int milliseconds_until(Clock::time_point deadline) {
  const auto left = std::chrono::ceil<std::chrono::milliseconds>(deadline - Clock::now());
  return left.count() > 0 ? static_cast<int>(left.count()) : 0;
}

/// False when the deadline came first.
bool read_all(int input, Clock::time_point deadline, std::string& text) {
  std::array<char, 4096> block{};
  while (true) {
    pollfd ready{input, POLLIN, 0};
    const int waiting = ::poll(&ready, 1, milliseconds_until(deadline));
    if (waiting == 0) return false;
    if (waiting < 0) continue;  // a signal came
    const ssize_t got = ::read(input, block.data(), block.size());
    if (got <= 0) return got == 0;
    text.append(block.data(), static_cast<std::size_t>(got));
  }
}

}  // namespace

std::optional<CommandOutput> command_output(const std::vector<std::string>& words, double patience_s) {
  const auto deadline =
      Clock::now() + std::chrono::duration_cast<Clock::duration>(std::chrono::duration<double>(patience_s));
  std::array<int, 2> pipe{};
  if (::pipe2(pipe.data(), O_CLOEXEC) != 0) return std::nullopt;
  Subprocess child(words, {.redirects = {{STDIN_FILENO, Subprocess::kDevNull},
                                         {STDOUT_FILENO, pipe[1]},
                                         {STDERR_FILENO, pipe[1]}},
                           .own_group = true});
  ::close(pipe[1]);
  CommandOutput output;
  const bool whole = child.start_error() == 0 && read_all(pipe[0], deadline, output.text);
  ::close(pipe[0]);
  const std::optional<int> code = whole ? child.wait_for(milliseconds_until(deadline) / 1e3) : std::nullopt;
  if (!code) {
    child.signal(SIGKILL);
    // The wait is limited, because a process that is stuck in a driver does not die.
    static_cast<void>(child.wait_for(1));
    return std::nullopt;
  }
  output.exit_code = *code;
  return output;
}

}  // namespace lockstep
