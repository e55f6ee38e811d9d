// What the steps of a run were usually like. The first step of a process allocates and warms caches, so it is
// left out. A usual step is the median one; where ranks meet in some steps alone, which are not like the
// others, it is the mean.
#pragma once

#include <cstddef>
#include <vector>

#include "trainer/step/options.h"

namespace lockstep::trainer {

class StepFigures {
 public:
  /// Steps that sent nothing for the sake of a measurement are left out. `first`: of this process.
  void note(const StepResult& result, double seconds, bool first);

  /// False where the process made no step but its first: the times below are 0 then.
  [[nodiscard]] bool timed() const { return !milliseconds_.empty(); }
  [[nodiscard]] double median_ms() const;
  [[nodiscard]] double p95_ms() const;
  [[nodiscard]] double mean_ms() const;
  [[nodiscard]] double usual_ms() const { return usual_of(milliseconds_); }
  /// Waiting for other ranks.
  [[nodiscard]] double exposed_ms() const { return usual_of(exposed_); }
  /// What this rank sends. Comparing with the true sum sends more than training, so a median leaves out steps
  /// that did; a mean takes them, for they may be all in which ranks meet.
  [[nodiscard]] double wire_bytes() const;

 private:
  [[nodiscard]] bool meet_always() const { return meetings_ == milliseconds_.size(); }
  [[nodiscard]] double usual_of(const std::vector<double>& steps) const;

  std::vector<double> milliseconds_, exposed_, wire_bytes_, unsampled_wire_bytes_;
  std::size_t meetings_ = 0;  ///< steps in which ranks agreed
};

}  // namespace lockstep::trainer
