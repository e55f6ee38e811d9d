// Signals as events of a poll() loop, for a process without other threads.
#pragma once

#include <csignal>
#include <span>
#include <string_view>
#include <vector>

namespace lockstep::launch {

inline constexpr int kStopSignals[] = {SIGINT, SIGTERM, SIGHUP, SIGUSR1, SIGUSR2};

/// Sets the signal mask of this thread.
void block_only(std::span<const int> signals);

/// Blocks `signals` and SIGCHLD for the rest of the process, and receives them.
class SignalQueue {
 public:
  explicit SignalQueue(std::vector<int> signals);
  ~SignalQueue();
  SignalQueue(const SignalQueue&) = delete;
  SignalQueue& operator=(const SignalQueue&) = delete;

  /// Readable while a signal is pending.
  [[nodiscard]] int descriptor() const noexcept { return descriptor_; }
  /// Takes a pending signal; 0 if there is none.
  [[nodiscard]] int next() const;

 private:
  int descriptor_;
};

/// Lets a blocked signal have its default action on this process. It is blocked again afterwards.
void raise_by_default(int number);

/// Waits if the descriptor is full, and gives up on an error.
void write_fully(int descriptor, std::string_view bytes);

}  // namespace lockstep::launch
