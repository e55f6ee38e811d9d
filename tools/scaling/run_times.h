// What a finished launch tells of its steps: the lines of metrics.jsonl, where every step was logged, and the
// traces of all ranks, where the last steps were traced.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "tools/scaling/study.h"

namespace lockstep::scaling {

/// One logged step.
struct StepTimes {
  double ms = 0;
  double wire_bytes = 0;
  double encoding_ms = 0;  ///< of all buckets, both ways
  bool sent = true;        ///< gradients
  bool agreed = true;      ///< ranks met, as they do only every few steps under some rules
};

/// The median step after the warm-up. Where ranks exchange only every few steps: the median over the whole
/// periods of what a step takes on average in one.
[[nodiscard]] Launch launch_of_steps(const std::vector<StepTimes>& steps);

/// What sending gradients costs a step: the median of steps that sent them less that of those that did not.
/// Both came in turns at the end of `steps`; the first of each turn is left out. NaN: none went without.
[[nodiscard]] double exposed_of(const std::vector<StepTimes>& steps);

/// Something that a rank did, in ms; `track` is "compute", "communication" or "host".
struct Span {
  std::string track, name;
  std::int64_t step = 0;
  double begin = 0, end = 0;
};

/// Adds what the traces of all ranks tell; nothing where a rank has fewer than three traced steps. The first
/// one is left out, for its buffers are cold.
void add_traces(const std::vector<std::vector<Span>>& ranks, Launch& launch);

/// Reads the run in `directory`, whose first `timed` steps were neither traced nor compared with others.
/// Throws Fault::internal when it logged no steps.
[[nodiscard]] Launch read_launch_times(const std::string& directory, int ranks, int timed);

}  // namespace lockstep::scaling
