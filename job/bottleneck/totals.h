// Combines the step times of all ranks into totals, whose size does not depend on the number of steps.
//
// A rank is *busy* while it does not wait for other ranks. A step takes as long as its busiest rank, plus the
// communication that even this rank waits for. So the ranks are compared step by step, and it does not matter
// in which phase the others wait. *Work* is the busy time in forward, backward, the optimizer and other code.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "comm/collectives.h"
#include "job/bottleneck/activity.h"
#include "job/bottleneck/lines.h"

namespace lockstep::trainer {

/// One step of one rank, from the end of the step before. Local steps are added to the next synchronised one.
struct StepTimes {
  ByActivity<float> seconds;
  float input_size = 0;  ///< elements of its batches; 0: unknown
  float steps = 1;
};

/// What a rank runs with, at the end of an interval.
struct RankSetup {
  int threads = 1;               ///< that compute; 1 on a GPU
  int workers = 0;               ///< that load data ahead of the steps
  bool failed = false;           ///< it has stopped measuring after an error
  int cores = 0;                 ///< that it may run on; 0: unknown
  std::uint64_t core_set = 0;    ///< equal for the ranks of a host that may run on the same cores
  float preempted = 0;           ///< the fraction of the interval in which it was ready, but had no core
  float gpu_utilisation = -1;    ///< negative: unknown
  std::uint32_t throttling = 0;  ///< see GpuLoad
};

struct RankTotals {
  /// Waiting for another rank's evaluation or checkpoint is in none of them.
  ByActivity<double> seconds;
  double input_size = 0;
  double preempted_s = 0;
  double caused_s = 0;    ///< the other ranks' mean wait for it
  double last_steps = 0;  ///< in which they waited for it noticeably
  RankSetup setup;        ///< the latest
};

struct Totals {
  double steps = 0;
  double seconds = 0;  ///< including evaluations and checkpoints
  /// The time saved if no rank spent any on the activity. For `wait`, that is the exposed communication.
  ByActivity<double> removable_s;
  double unequal_s = 0;  ///< saved if each step's input were divided equally
  double stalls_s = 0;   ///< saved if no rank's work took longer than the others', or far longer than usual
  double jitter_s = 0;   ///< saved if each step were as fast as the fastest of its interval
  std::vector<RankTotals> ranks;
  LineSamples lines = {};

  Totals& operator+=(const Totals& more);
  /// The first that has stopped measuring.
  [[nodiscard]] std::optional<int> failed_rank() const;
  /// Returns each rank's GPU throttling reasons (see GpuLoad). The power limit counts only if most other
  /// ranks are not at their own limit.
  [[nodiscard]] std::vector<std::uint32_t> throttling() const;
};

/// Collective. All ranks pass the same steps, and get the same totals.
[[nodiscard]] Totals combine_steps(std::span<const StepTimes> steps, const RankSetup& setup,
                                   comm::Control& control);

}  // namespace lockstep::trainer
