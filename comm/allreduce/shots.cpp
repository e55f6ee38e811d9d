// Everyone to everyone, in one or two rounds. One shot: every rank sends its whole array to all, and each
// adds all of them: one latency, one rounding per addition, (p-1) array lengths sent; at 2 ranks the same
// bytes as a ring. Two shots: rank r collects chunk r from all, adds, and sends the sum to all: the bytes of
// the ring in two rounds, 2(p-1) messages. Both add in the balanced tree over ranks, so the bits are those of
// halving-doubling.
#include <algorithm>

#include "comm/allreduce/group.h"
#include "comm/allreduce/rows.h"
#include "comm/allreduce/whole_round.h"

namespace lockstep::comm {
namespace {

class OneShot final : public Schedule {
 public:
  Plan plan(int rank, const Topology& topology, std::int64_t count) const override {
    return one_shot_plan(rank, topology.ranks(), count);
  }
  bool tell_round(const Topology& topology, std::int64_t count, std::int64_t /*index*/,
                  WholeRound& round) const override {
    const int ranks = topology.ranks();
    round.clear(ranks);
    for (int rank = 0; rank < ranks; ++rank) round.spread(rank, 0, ranks, count);
    std::ranges::fill(round.added, (ranks - 1) * count);
    return true;
  }
  Cost stated_cost(int, const Topology& topology, std::int64_t count) const override {
    return one_shot_cost(topology.ranks(), count);
  }
  std::string_view name() const noexcept override { return "one-shot all-reduce"; }
  bool layout_invariant() const noexcept override { return true; }
};

class TwoShotSchedule final : public Schedule {
 public:
  Plan plan(int rank, const Topology& topology, std::int64_t count) const override {
    return two_shot_plan(rank, topology.ranks(), count);
  }
  bool tell_round(const Topology& topology, std::int64_t count, std::int64_t index,
                  WholeRound& round) const override {
    const int ranks = topology.ranks();
    const auto chunk = [&](int owner) { return chunk_of({0, count}, ranks, owner).count; };
    const int longer = static_cast<int>(count % ranks);
    round.clear(ranks);
    for (int rank = 0; rank < ranks; ++rank) {
      if (index == 1) {
        round.spread(rank, 0, ranks, chunk(rank));
        continue;
      }
      round.spread(rank, 0, longer, chunk(0));
      round.spread(rank, longer, ranks - longer, chunk(ranks - 1));
      round.added[static_cast<std::size_t>(rank)] = (ranks - 1) * chunk(rank);
    }
    return true;
  }
  Cost stated_cost(int rank, const Topology& topology, std::int64_t count) const override {
    return two_shot_cost(rank, topology.ranks(), count);
  }
  [[nodiscard]] bool is_two_shot(const Topology& /*topology*/) const override { return true; }
  std::string_view name() const noexcept override { return "two-shot all-reduce"; }
  bool layout_invariant() const noexcept override { return true; }
};

}  // namespace

namespace {

Sharing everyone(int rank, int ranks, std::int64_t count) {
  Sharing sharing{.ranks = {}, .me = rank, .owners = ranks, .count = count};
  for (int each = 0; each < ranks; ++each) sharing.ranks.push_back(each);
  return sharing;
}

}  // namespace

Plan one_shot_plan(int rank, int ranks, std::int64_t count) {
  Plan plan;
  if (ranks == 1 || count == 0) return plan;
  Round& round = plan.rounds.emplace_back();
  std::vector<Range> operands;
  for (int peer = 0; peer < ranks; ++peer) {
    operands.push_back({peer == rank ? 0 : count + plan.workspace, count});
    if (peer == rank) continue;
    plan.workspace += count;
    send(round, peer, {0, count});
    receive(round, peer, operands.back(), Arrival::replace);
  }
  add_balanced(round, operands, static_cast<std::size_t>(rank));
  return plan;
}

Cost one_shot_cost(int ranks, std::int64_t count) {
  if (ranks == 1 || count == 0) return {};
  return {1, ranks - 1, (ranks - 1) * count};
}

Plan two_shot_plan(int rank, int ranks, std::int64_t count) {
  Plan plan;
  if (ranks == 1 || count == 0) return plan;
  const Sharing sharing = everyone(rank, ranks, count);
  add_collect(plan, sharing);
  add_spread(plan, sharing);
  return plan;
}

Cost two_shot_cost(int rank, int ranks, std::int64_t count) {
  if (ranks == 1 || count == 0) return {};
  const Sharing sharing = everyone(rank, ranks, count);
  return collect_cost(sharing) + spread_cost(sharing);
}

std::unique_ptr<Schedule> make_one_shot(const Options&) { return std::make_unique<OneShot>(); }
std::unique_ptr<Schedule> make_two_shot(const Options&) { return std::make_unique<TwoShotSchedule>(); }

}  // namespace lockstep::comm
