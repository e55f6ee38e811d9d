// Ranks the runs of a sweep: one row per run, the best first.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/escape.h"
#include "analysis/report/run_record.h"

namespace lockstep::report {

struct Ranking {
  std::vector<RunRecord> runs;       ///< finished runs by their result, then unfinished ones, then failures
  Table table;                       ///< in the same order, with the settings that differ
  Table unfinished;                  ///< the reason of each run that is not done
  std::vector<std::string> summary;  ///< the best run, and the number of runs in each state
};

/// Ranks the runs by `by`, which is an evaluation metric, "samples/s" or "seconds". If it is empty, they are
/// ranked by the time to the target if all runs have the same one, then the primary metric of the last
/// evaluation, or else the training loss. Throws Fault::config if no run has the result `by`. `by` may end
/// with "=max" or "=min"; with an unknown direction, no run is best.
[[nodiscard]] Ranking rank_runs(std::vector<RunRecord> runs, std::string by = "");

/// For a terminal of 100 columns.
[[nodiscard]] std::string ranking_text(const Ranking& ranking);

}  // namespace lockstep::report
