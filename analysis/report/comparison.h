// Compares the throughput and metrics of two groups of repeated runs with Welch's t-test, which allows
// unequal variances.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/escape.h"
#include "analysis/report/run_record.h"

namespace lockstep::report {

/// Repeated runs that differ only in random factors such as the seed.
struct Side {
  std::string name;
  std::vector<RunRecord> runs;
};

struct Comparison {
  Table table;                     ///< one row per metric that both groups have
  std::vector<std::string> words;  ///< one sentence per metric, plus caveats
};

/// How `after` differs from `before`, with 95 % confidence intervals if both have at least two runs.
/// Unfinished runs are listed and count only towards throughput.
[[nodiscard]] Comparison compared(const Side& before, const Side& after);

}  // namespace lockstep::report
