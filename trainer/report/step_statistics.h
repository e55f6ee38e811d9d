// Step time and traffic statistics. The first step of a process is warmup and is excluded. The typical value
// is the median, or the mean if ranks synchronise only in some steps, since those differ from the rest.
#pragma once

#include <cstddef>
#include <vector>

#include "trainer/step/options.h"

namespace lockstep::trainer {

class StepStatistics {
 public:
  /// Ignores steps whose all-reduce was disabled for a measurement. `first`: the first step of this process.
  void note(const StepResult& result, double seconds, bool first);

  /// False if the process ran no step after its first; the times below are then 0.
  [[nodiscard]] bool timed() const { return !milliseconds_.empty(); }
  [[nodiscard]] double median_ms() const;
  [[nodiscard]] double p95_ms() const;
  [[nodiscard]] double mean_ms() const;
  [[nodiscard]] double usual_ms() const { return usual_of(milliseconds_); }
  /// Typical time spent waiting for other ranks.
  [[nodiscard]] double exposed_ms() const { return usual_of(exposed_); }
  /// Typical bytes sent per step by this rank. Steps that sample the compression error send extra bytes, so
  /// the median excludes them. The mean includes them, because they may be the only steps that synchronise.
  [[nodiscard]] double wire_bytes() const;

 private:
  [[nodiscard]] bool meet_always() const { return meetings_ == milliseconds_.size(); }
  [[nodiscard]] double usual_of(const std::vector<double>& steps) const;

  std::vector<double> milliseconds_, exposed_, wire_bytes_, unsampled_wire_bytes_;
  std::size_t meetings_ = 0;  ///< steps in which ranks synchronised
};

}  // namespace lockstep::trainer
