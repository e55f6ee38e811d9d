// Hardware energy counters, in joules.
#pragma once

#include <string>
#include <vector>

namespace lockstep {

/// The CPU and DRAM counters that Linux exposes under powercap (Intel RAPL and AMD's equivalent). They wrap
/// around after a few minutes of heavy load, so call read() at least once per minute.
class ProcessorEnergy {
 public:
  explicit ProcessorEnergy(const std::string& folder = "/sys/class/powercap");
  /// Joules since construction; negative if no counter is readable.
  [[nodiscard]] double read();

 private:
  struct Counter {
    std::string file;
    double range_uj = 0;  ///< value at which it wraps around
    double last_uj = 0;
  };
  std::vector<Counter> counters_;
  double joules_ = 0;
};

}  // namespace lockstep
