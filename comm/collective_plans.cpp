#include "comm/collective_plans.h"

#include <utility>

#include "comm/chunks.h"

namespace lockstep::comm {

Plan gather_plan(int rank, int ranks, std::int64_t count) {
  return all_gather_plan(rank, even_chunks(rank_order(ranks), ranks * count));
}

Plan broadcast_plan(int rank, int ranks, int root, std::int64_t count) {
  Plan plan;
  const int place = (rank - root + ranks) % ranks;  // the root is at place 0
  for (int have = 1; have < ranks && count > 0; have *= 2) {
    Round round;
    if (place < have && place + have < ranks) {
      round.sends.push_back({(place + have + root) % ranks, {0, count}});
    } else if (place >= have && place < 2 * have) {
      round.receives.push_back({(place - have + root) % ranks, {0, count}, Arrival::replace});
    }
    plan.rounds.push_back(std::move(round));
  }
  return plan;
}

Plan barrier_plan(int rank, int ranks) {
  Plan plan;
  for (int distance = 1; distance < ranks; distance *= 2) {
    Round round;
    round.sends.push_back({(rank + distance) % ranks, {0, 1}});
    round.receives.push_back({(rank - distance + ranks) % ranks, {1, 1}, Arrival::replace});
    plan.rounds.push_back(std::move(round));
  }
  return plan;
}

}  // namespace lockstep::comm
