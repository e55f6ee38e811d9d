// What a study says: speed-up and efficiency with their confidence, and the factors that efficiency is made
// of, in the words of the POP centre of excellence (https://pop-coe.eu): parallel efficiency = load balance x
// communication efficiency; global efficiency = parallel x computation efficiency. Waiting for samples is a
// factor of its own here. Parallel efficiency is the share of a step in which the average rank works.
#pragma once

#include <string>
#include <vector>

#include "tools/report/statistics.h"
#include "tools/scaling/study.h"

namespace lockstep::scaling {

/// Below this a factor needs a look.
inline constexpr double kGoodEfficiency = 0.8;

/// Each between 0 and 1, but computation, which caches can raise above 1. NaN: nothing was traced.
struct Factors {
  double communication = kUnknown;  ///< time until the last rank came to the sums / step
  double load_balance = kUnknown;   ///< time until the average rank came / until the last one
  double data_supply = kUnknown;    ///< what the average rank works of that time
  double computation = kUnknown;    ///< work of a sample at the reference / here
  [[nodiscard]] double parallel() const { return load_balance * communication * data_supply; }
  [[nodiscard]] double global() const { return parallel() * computation; }
};

struct Row {
  const Curve* curve = nullptr;
  const Point* point = nullptr;
  bool reference = false;
  /// Ranks do not leave each step together, as under all rules of synchronisation but `bulk`: traces tell no
  /// waits and no factors.
  bool apart = false;
  double ratio = 1;          ///< ranks / ranks of the reference
  Estimate step_ms;          ///< over launches
  double p95_ms = 0;         ///< mean over launches
  double samples_per_s = 0;  ///< by step_ms
  Estimate speedup;          ///< samples a second against the reference
  Estimate efficiency;       ///< speedup / ratio
  Estimate serial_fraction;  ///< Karp and Flatt's
  Estimate exposed_ms;       ///< what sending gradients costs a step; see Launch
  Factors factors;
  Waits waits;  ///< mean over launches, as what follows
  Phases phases;
  double traced_ms = 0;
  double least_work_ms = 0;
  double other_cores = 0, idle_cores = 0;  ///< of the machine: see Launch
  double extra_work_ms = 0;  ///< the average rank works so much longer than its samples took at the reference
};

/// A row for each point with launches, curve by curve. Lends the study. A curve without its reference has no
/// rows.
[[nodiscard]] std::vector<Row> rows_of(const Study& study);

/// Means over the launches; empty: nothing was traced.
[[nodiscard]] std::vector<RankWork> ranks_of(const Point& point);

}  // namespace lockstep::scaling
