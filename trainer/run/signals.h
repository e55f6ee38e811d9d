// Being asked to stop: signals set a flag that the training loop looks at; all ranks then agree, finish the
// step, save, and the program ends with exit code 75. Batch systems ask more than once, and launchers pass on
// what a terminal has sent already: only a second Ctrl-C that is typed later ends the process at once.
#pragma once

#include <string>

#include "comm/collectives.h"

namespace lockstep::trainer {

/// Exit code of a run that stopped early and can be resumed (EX_TEMPFAIL of sysexits.h).
inline constexpr int kStoppedExitCode = 75;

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
  /// "SIGUSR1", the first that came; empty while nobody asked.
  [[nodiscard]] std::string name() const;
};

/// Call before exec(). Blocks the signals of a live SignalWatch, so that the new program's SignalWatch
/// receives them, including one that has already arrived.
void hand_over_signals();

/// Collective: why the run stops, by the first rank that has a reason; a signal need not reach all.
[[nodiscard]] std::string agreed_reason(const std::string& reason, comm::Control& control);

}  // namespace lockstep::trainer
