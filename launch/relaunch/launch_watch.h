// Decides when a launch is over. The launcher's exit cannot show that, because the launcher keeps running
// after a failure so that the other ranks can save, and it may hang on a dead node.
#pragma once

#include <cstdint>
#include <string>

namespace lockstep::launch {

/// What the ranks have written to the run directory.
struct LaunchSigns {
  std::string status = {};      ///< the status in outcome.json; empty until the ranks have connected
  bool rank_has_ended = false;  ///< a rank has failed or stopped
  bool may_save = false;        ///< a survivor may still save a checkpoint
};

class LaunchWatch {
 public:
  enum class Advice : std::uint8_t {
    wait,
    find_lost,  ///< the ranks cannot detect a lost node until they have connected
    kill,
  };

  /// Returns what the supervisor should do next. Call it once per second while the launcher runs.
  [[nodiscard]] Advice tick(const LaunchSigns& signs);

  /// Returns whether the launcher may get a stop signal. It would kill a rank that the launcher has just
  /// created and that does not ignore it yet, and the other ranks would then wait in MPI_Init.
  [[nodiscard]] bool may_signal(const LaunchSigns& signs) const;

 private:
  int startup_s_ = 0;
  int next_probe_s_ = 8;
  int rescue_s_ = 0;
  int ending_s_ = 0;
};

}  // namespace lockstep::launch
