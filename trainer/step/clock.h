// Measures step times by their end on the device, because the host may collect two steps at once. The device
// clock is offset from the host clock and keeps running while training pauses.
#pragma once

namespace lockstep::trainer {

class StepClock {
 public:
  /// Training starts or continues at `host_s`.
  void restart(double host_s) noexcept {
    paused_ = true;
    began_s_ = host_s;
  }
  /// Duration in seconds of the step that ended at `device_s` and was collected at `host_s`. The host waits
  /// for the last step before a pause, which gives the offset between the clocks.
  [[nodiscard]] double took(double device_s, double host_s) noexcept {
    if (paused_) began_s_ -= known_ ? ahead_s_ : host_s - device_s;
    paused_ = false;
    known_ = true;
    ahead_s_ = host_s - device_s;
    const double seconds = device_s - began_s_;
    began_s_ = device_s;
    return seconds;
  }

 private:
  bool paused_ = false;
  bool known_ = false;
  double began_s_ = 0;  ///< by the host's clock while `paused_`, else by the device's
  double ahead_s_ = 0;
};

}  // namespace lockstep::trainer
