#include "launch/relaunch/launch_watch.h"

#include "job/files/rescue_token.h"

namespace lockstep::launch {
namespace {

/// Returns how long the launcher may run on after the first sign of the end.
int grace_s(const std::string& status) {
  if (status == "failed") return 2;  // to print the error
  if (status.empty()) return 5;      // a rank has exited during startup
  return 120;                        // to finish a step, or to shut down
}

}  // namespace

LaunchWatch::Advice LaunchWatch::tick(const LaunchSigns& signs) {
  const bool connected = !signs.status.empty();
  if (signs.rank_has_ended || (connected && signs.status != "running")) {
    if (connected && signs.may_save && ++rescue_s_ < trainer::kRescueLimit_s) return Advice::wait;
    ++ending_s_;
  }
  if (ending_s_ >= grace_s(signs.status)) return Advice::kill;
  if (connected || ++startup_s_ < next_probe_s_) return Advice::wait;
  next_probe_s_ *= 2;
  return Advice::find_lost;
}

bool LaunchWatch::may_signal(const LaunchSigns& signs) const {
  // A check writes no status, and ranks cannot write one on a full file system.
  constexpr int kLongestStart_s = 30;
  return !signs.status.empty() || startup_s_ >= kLongestStart_s;
}

}  // namespace lockstep::launch
