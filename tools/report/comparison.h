// Whether one thing is faster or better than another, from repeated runs of both. Welch's test: the sides may
// vary by different amounts.
#pragma once

#include <string>
#include <vector>

#include "tools/report/escape.h"
#include "tools/report/run_record.h"

namespace lockstep::scaling {

/// Repeated runs that differ by chance alone, such as their seed.
struct Side {
  std::string name;
  std::vector<RunRecord> runs;
};

struct Comparison {
  Table table;                     ///< a row for each figure that both sides have
  std::vector<std::string> words;  ///< a sentence for each, and what weakens them
};

/// How `after` differs from `before`, with 95 % confidence intervals where both have two runs or more. Runs
/// that are not done count for their speed alone, and are named.
[[nodiscard]] Comparison compared(const Side& before, const Side& after);

}  // namespace lockstep::scaling
