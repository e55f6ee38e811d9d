// Energy as machines count it themselves, in joules.
#pragma once

#include <string>
#include <vector>

namespace lockstep {

/// The counters of processors and their memory that Linux shows under powercap: Intel's RAPL, and what AMD
/// has like it. They begin again from 0 after some minutes of heavy work, so read() is called at least once a
/// minute.
class ProcessorEnergy {
 public:
  explicit ProcessorEnergy(const std::string& folder = "/sys/class/powercap");
  /// Joules since it was made; negative where there is no counter, or none that this process may read.
  [[nodiscard]] double read();

 private:
  struct Counter {
    std::string file;
    double range_uj = 0;  ///< where it begins again
    double last_uj = 0;
  };
  std::vector<Counter> counters_;
  double joules_ = 0;
};

}  // namespace lockstep
