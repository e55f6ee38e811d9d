// Reads from the operating system and from NVML how much of its cores and GPU this process gets.
#pragma once

#include <map>
#include <string>

#include "job/bottleneck/totals.h"

namespace lockstep::trainer {

class RankProbe {
 public:
  /// Sets the fields from `cores` on, for the time since the last call. `gpu` is the UUID of this
  /// rank's GPU, or empty.
  void measure(RankSetup& setup, const std::string& gpu);

 private:
  struct ThreadTimes {
    double running_ns = 0, ready_ns = 0;
  };
  std::map<std::string, ThreadTimes> threads_;  ///< by thread ID, at the last call
  double measured_s_ = 0;
};

}  // namespace lockstep::trainer
