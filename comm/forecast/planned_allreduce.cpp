#include "comm/forecast/planned_allreduce.h"

namespace lockstep::comm {
namespace {

void take(int rank, const Round& given, WholeRound& round) {
  for (const RangeTo& send : given.sends) round.send(rank, send.to, send.range.count);
  std::int64_t& added = round.added[static_cast<std::size_t>(rank)];
  for (const RangeFrom& receive : given.receives) {
    if (receive.arrival != Arrival::replace) added += receive.range.count;
  }
  for (const Local& local : given.locals) added += local.to.count;
}

}  // namespace

PlannedAllreduce::PlannedAllreduce(const Schedule& schedule, const Topology& topology, std::int64_t count)
    : schedule_(schedule),
      topology_(topology),
      count_(count),
      rounds_(schedule.stated_cost(0, topology, count).rounds) {
  if (rounds_ == 0 || schedule.tell_round(topology, count, 0, told_)) return;
  kept_.resize(static_cast<std::size_t>(rounds_));
  for (WholeRound& round : kept_) round.clear(topology.ranks());
  for (int rank = 0; rank < topology.ranks(); ++rank) {
    const Plan plan = schedule.plan(rank, topology, count);
    for (std::size_t i = 0; i < kept_.size(); ++i) take(rank, plan.rounds[i], kept_[i]);
  }
}

const WholeRound& PlannedAllreduce::round(std::int64_t index) {
  if (!kept_.empty()) return kept_[static_cast<std::size_t>(index)];
  static_cast<void>(schedule_.tell_round(topology_, count_, index, told_));
  return told_;
}

}  // namespace lockstep::comm
