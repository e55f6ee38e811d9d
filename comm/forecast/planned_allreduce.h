// The messages of all ranks in each round of an all-reduce, without payloads, taken from the algorithm's
// plans. Rounds are generated on demand if the algorithm supports that; the other algorithms have short
// plans, which are stored.
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/allreduce/whole_round.h"

namespace lockstep::comm {

class PlannedAllreduce {
 public:
  /// Keeps non-owning references. Throws Fault::config if the algorithm does not support the topology.
  PlannedAllreduce(const Schedule& schedule, const Topology& topology, std::int64_t count);
  PlannedAllreduce(const Schedule& schedule, Topology&& temporary, std::int64_t count) = delete;

  [[nodiscard]] std::int64_t rounds() const noexcept { return rounds_; }
  /// Valid until the next call.
  [[nodiscard]] const WholeRound& round(std::int64_t index);

 private:
  const Schedule& schedule_;
  const Topology& topology_;
  std::int64_t count_, rounds_;
  std::vector<WholeRound> kept_;  ///< per round; empty if rounds are generated on demand
  WholeRound told_;
};

}  // namespace lockstep::comm
