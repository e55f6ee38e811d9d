// Which configuration of a study is best: by its time to the target if points were trained to one, and
// otherwise by throughput. One is called best only if the confidence interval of its advantage over each of
// the others excludes 1.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

/// Each point appears at most once.
struct TargetRanking {
  std::vector<const Row*> reached;    ///< in every training; the soonest first
  std::vector<const Row*> best;       ///< the soonest, and those that cannot be told apart from it
  std::vector<const Row*> missed;     ///< in at least one training
  std::vector<const Row*> untrained;  ///< timed only
  [[nodiscard]] bool trained() const { return !reached.empty() || !missed.empty(); }
  /// Null unless the measurements single one out.
  [[nodiscard]] const Row* recommended() const;
};
[[nodiscard]] TargetRanking rank_by_target(const std::vector<Row>& rows);

/// The recommendation, the points that missed the target, and the limits of the comparison. Empty if no point
/// was trained to a target.
[[nodiscard]] std::vector<std::string> target_findings(const Study& study, const std::vector<Row>& rows);

/// Compares the settings of `rows`, which have the same size, and warns if a compressor or relaxed rule is
/// judged without a target. Empty if there is nothing to report.
[[nodiscard]] std::string throughput_finding(const Study& study, const std::vector<const Row*>& rows);

}  // namespace lockstep::scaling
