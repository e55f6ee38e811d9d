// What all ranks do in each round of a sum, taken from the schedule's own plans: the messages that a
// transport would carry, without their contents. A schedule that tells single rounds is asked for them one by
// one; the plans of others are kept, which are short.
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/allreduce/whole_round.h"

namespace lockstep::comm {

class PlannedSum {
 public:
  /// Both are lent. Throws Fault::config where the schedule does not fit the ranks.
  PlannedSum(const Schedule& schedule, const Topology& topology, std::int64_t count);

  [[nodiscard]] std::int64_t rounds() const noexcept { return rounds_; }
  /// Valid until the next call.
  [[nodiscard]] const WholeRound& round(std::int64_t index);

 private:
  const Schedule& schedule_;
  const Topology& topology_;
  std::int64_t count_, rounds_;
  std::vector<WholeRound> kept_;  ///< by round; empty: the schedule tells single rounds
  WholeRound told_;
};

}  // namespace lockstep::comm
