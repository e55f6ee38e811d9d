// The rule that selects the bottleneck of a run (verdict.cpp) or of a scaling study
// (analysis/scaling/bottleneck.cpp). Each measures what the possible causes cost. The bottleneck is the cause
// with the largest gain among those that reach their threshold (docs/guides/performance.md).
#pragma once

#include <initializer_list>
#include <optional>

namespace lockstep::trainer {

/// Collating a batch, a message and a framework's hooks each take up to this long, however short the step is.
inline constexpr double kFixedCost_s = 2e-3;

// The fractions of the run time from which a cause is reported. A healthy run spends no time on a fault, some
// on data, and more on what every run needs, such as communication and evaluation.
inline constexpr double kFaultShare = 0.10, kDataShare = 0.15, kOrdinaryShare = 0.25;

/// The least cost with which a cause can be the bottleneck.
struct Threshold {
  double share;                      ///< of the run time
  double per_step_s = kFixedCost_s;  ///< 0 for a cost that is not incurred once in every step

  /// Returns whether a cost of `cost_s` reaches the threshold, in `steps` steps that take `total_s`.
  [[nodiscard]] constexpr bool is_reached(double cost_s, double total_s, double steps) const {
    return cost_s / total_s >= share && cost_s >= per_step_s * steps;
  }
};

namespace threshold {

inline constexpr Threshold kData{kDataShare};
inline constexpr Threshold kSlowRank{kFaultShare};
/// Ranks that outnumber their cores take turns, so their times vary more.
inline constexpr Threshold kSlowRankOnSharedCores{2 * kFaultShare};
inline constexpr Threshold kUnequalBatches{kFaultShare};
inline constexpr Threshold kCommunication{kOrdinaryShare};
inline constexpr Threshold kCheckpoints{kFaultShare, 0};
inline constexpr Threshold kGarbage{kFaultShare};
inline constexpr Threshold kEvaluation{kOrdinaryShare, 0};
inline constexpr Threshold kOptimizer{kOrdinaryShare};
inline constexpr Threshold kOtherCode{kOrdinaryShare};
inline constexpr Threshold kStalls{kOrdinaryShare};
inline constexpr Threshold kThreads{kDataShare, 0};
inline constexpr Threshold kBusyCores{kOrdinaryShare, 0};

/// Only a study can measure that the same samples take longer to compute than on fewer ranks.
inline constexpr Threshold kSlowerComputation{kFaultShare};
/// A study also reports a cost below kFixedCost_s, because it limits how far a batch can be divided.
inline constexpr Threshold kSmallBatch{kOrdinaryShare, 0};

}  // namespace threshold

/// Returns the finding with the largest `gain`, or the first of several such. A cause that has not reached
/// its threshold is passed as an empty finding.
template <class Finding>
[[nodiscard]] std::optional<Finding> largest_gain(std::initializer_list<std::optional<Finding>> findings) {
  const std::optional<Finding>* best = nullptr;
  for (const std::optional<Finding>& each : findings)
    if (each && (best == nullptr || each->gain > (*best)->gain)) best = &each;
  return best != nullptr ? *best : std::nullopt;
}

}  // namespace lockstep::trainer
