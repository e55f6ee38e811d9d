// Analysis of a scaling study: speed-up and efficiency with confidence intervals, and the efficiency factors
// defined by the POP centre of excellence (https://pop-coe.eu): parallel efficiency = load balance x
// communication efficiency; global efficiency = parallel x computation efficiency. Waiting for data is an
// additional factor here. Parallel efficiency is the fraction of a step that the average rank spends
// computing.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/statistics.h"
#include "analysis/scaling/study.h"

namespace lockstep::scaling {

/// The launches or trainings that a confidence interval needs.
inline constexpr std::size_t kFewestRepeats = 3;
/// Factors whose whole interval is below this threshold are flagged.
inline constexpr double kGoodEfficiency = 0.8;

/// From the traced steps of each launch. Each is between 0 and 1, except that cache effects can raise
/// computation above 1. Unknown without traces.
struct Factors {
  Estimate communication;  ///< time until the last rank reaches the all-reduce / step time; 1 on one rank
  Estimate load_balance;   ///< mean arrival time at the all-reduce / latest arrival time
  Estimate data_supply;    ///< mean compute time / mean arrival time
  Estimate computation;    ///< compute time per sample at the reference / at this point
  [[nodiscard]] double parallel() const {
    return load_balance.value * communication.value * data_supply.value;
  }
  /// Not the efficiency of a row: it comes from other steps, and includes the losses of the reference.
  [[nodiscard]] double global() const { return parallel() * computation.value; }
};

/// The config's whole training at a given step time, without start-up, evaluation and checkpoints.
struct TrainingTime {
  double steps = kUnknown, seconds = kUnknown;
  /// Node-hours, core-hours or GPU-hours; NaN if `units` is 0.
  [[nodiscard]] double hours_on(int units) const { return units > 0 ? seconds * units / 3600 : kUnknown; }
};

/// What a point needed to reach `train.until`, over seeds. Unknown unless all its trainings reached it.
struct ToTarget {
  Estimate steps, samples, seconds;
  /// The next three compare with the *baseline*, the first row of the same mode.
  Estimate throughput;
  Estimate statistical_efficiency;  ///< samples of the baseline / samples
  Estimate speedup;                 ///< seconds of the baseline / seconds
  bool baseline = false;
};

struct Row {
  const Curve* curve = nullptr;
  const Point* point = nullptr;
  bool reference = false;
  bool of_script = false;
  /// Ranks do not finish each step together (any synchronisation rule except `bulk`), so traces yield no wait
  /// times or efficiency factors.
  bool apart = false;
  bool lossy = false;  ///< a compressor or relaxed rule may slow convergence
  Synchronisation sync;
  double ratio = 1;           ///< ranks / ranks of the reference
  Estimate step_ms;           ///< over launches
  double p95_ms = 0;          ///< mean over launches
  double mean_ms = kUnknown;  ///< see Launch
  double samples_per_s = 0;   ///< derived from step_ms; NaN if the batch size is unknown
  Estimate speedup;           ///< throughput relative to the reference
  Estimate efficiency;        ///< speedup / ratio
  Estimate serial_fraction;   ///< Karp-Flatt metric
  Estimate exposed_ms;        ///< exposed communication time per step; see Launch
  double wire_bytes = kUnknown, mean_wire_bytes = kUnknown, link_ms = kUnknown;  ///< see Launch
  /// In bytes per second: what the busiest rank sends while it communicates, and what its link can carry.
  double busbw = kUnknown, link_bandwidth = kUnknown;
  bool busbw_is_least = false;  ///< the time of the communication is unknown, so that of the step counts
  double flops_per_s = kUnknown;
  TrainingTime training;
  ToTarget target;
  Factors factors;
  Estimate communication_ms;  ///< Waits::communication; 0 on one rank, which waits only for its own threads
  Waits waits;                ///< this and the following fields are means over launches
  Phases phases;
  double traced_ms = 0;
  double least_work_ms = 0;
  double other_cores = 0, idle_cores = 0;  ///< see Launch
  double extra_work_ms =
      0;  ///< extra compute time of the average rank over the same samples at the reference

  [[nodiscard]] bool has_phases() const { return point->launches.front().traced_ms > 0; }
  /// Whether any training ended without reaching the target.
  [[nodiscard]] bool missed_target() const;
};

/// `value` with the interval that follows if it is proportional, or inversely proportional, to `basis`.
[[nodiscard]] Estimate proportional(double value, const Estimate& basis);
[[nodiscard]] Estimate inversely_proportional(double value, const Estimate& basis);
/// The speed-up of a forecast with its range, if it has one.
[[nodiscard]] Estimate speedup_range(const Predicted& size);

/// One row per point with launches, curve by curve. The rows point into `study`. The first measured point of
/// a curve is its reference.
[[nodiscard]] std::vector<Row> rows_of(const Study& study);

/// For the settings of `measured` at another global batch size and step time.
[[nodiscard]] TrainingTime training_time(const Study& study, const Point& measured, std::int64_t batch,
                                         double step_ms);

/// The throughput of `point` relative to `reference`, in the rounds that have both.
[[nodiscard]] Estimate speedup_over(const Point& reference, const Point& point);
/// The `amount` that `point` needed to reach the target, relative to `base`. Unknown if either missed it, and
/// without an interval unless both have three trainings.
[[nodiscard]] Estimate target_ratio(const Point& base, const Point& point, double TargetRun::*amount);
/// The row of a study that had measured only this launch of the point; `first` is the reference of `row`.
[[nodiscard]] Row row_of_launch(const Row& first, const Row& row, const Launch& launch);
/// Means over the launches; empty: nothing was traced.
[[nodiscard]] std::vector<RankWork> ranks_of(const Point& point);

}  // namespace lockstep::scaling
