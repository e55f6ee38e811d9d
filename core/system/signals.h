// Signal handlers that only record a stop request, for StopRequest to poll. Batch systems signal more than
// once, and launchers forward what the terminal has already sent, so repeated signals are harmless. Only a
// second Ctrl-C, typed at least a second later, ends the process at once.
#pragma once

#include <string>

namespace lockstep {

/// Installs handlers of SIGTERM, SIGINT, SIGHUP (unless it is ignored, as under nohup), SIGUSR1 and SIGUSR2
/// while it lives; one at a time.
class SignalWatch {
 public:
  SignalWatch();
  ~SignalWatch();
  SignalWatch(const SignalWatch&) = delete;
  SignalWatch& operator=(const SignalWatch&) = delete;
  /// Installs them again, after a library may have put its own in their place. Keeps what was received.
  void renew() const;
  /// "SIGUSR1", the first signal received; empty if there was none.
  [[nodiscard]] std::string name() const;
};

/// Call before exec(). Blocks the signals of a live SignalWatch, so that the new program's SignalWatch
/// receives them, including one that has already arrived.
void hand_over_signals();

}  // namespace lockstep
