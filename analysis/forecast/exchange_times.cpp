#include "analysis/forecast/exchange_times.h"

#include <algorithm>
#include <cmath>

#include "comm/allreduce/whole_round.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/forecast/gather_schedule.h"

namespace lockstep::forecast {

namespace {

/// Of all ranks, 24 bytes each, in arrays that double.
constexpr double kMostMessages = 40e6;

std::int64_t elements_of(double bytes) { return std::llround(std::ceil(bytes / sizeof(float))); }

}  // namespace

ExchangeTimes::ExchangeTimes(comm::VirtualNetwork network)
    : network_(std::move(network)),
      scatter_(comm::schedule_called("two_shot")),
      gather_(comm::make_gather_schedule()) {}

double ExchangeTimes::sum_s(const std::string& name, const comm::Schedule& schedule, double bytes) {
  const std::int64_t elements = elements_of(bytes);
  const auto [found, first] = known_.try_emplace({name, elements});
  if (first) found->second = comm::sum_s(schedule, network_, elements);
  return found->second;
}

double ExchangeTimes::seconds(const std::string& name, const comm::Schedule& schedule,
                              const comm::WireShares& wire) {
  const comm::Schedule* const followed = comm::payload_algorithm(&schedule, network_.topology);
  const double dense_s = followed == nullptr
                             ? sum_s("two_shot", *scatter_, wire.dense)
                             : sum_s(followed == &schedule ? name : "hierarchical", *followed, wire.dense);
  return sum_s(name, schedule, wire.summed) + dense_s + sum_s("two_shot", *scatter_, wire.scattered) +
         sum_s("gather", *gather_, wire.gathered);
}

// Ranks of trees and of folds send unequally much: a few places tell most of it.
double ExchangeTimes::least_s(const comm::Schedule& schedule, const comm::WireShares& wire) const {
  const int ranks = network_.topology.ranks();
  const bool pipelined = network_.inside_costs.gap_s || network_.across_costs.gap_s;
  const comm::Line fastest{pipelined ? 0 : std::min(network_.inside.latency_s, network_.across.latency_s),
                           std::min(network_.inside.s_per_byte, network_.across.s_per_byte)};
  double most = 0;
  for (const int rank : {0, 1, ranks / 2, ranks - 1}) {
    const comm::Cost cost = schedule.stated_cost(rank, network_.topology, elements_of(wire.summed));
    most = std::max(most, static_cast<double>(cost.messages) * fastest.latency_s +
                              static_cast<double>(cost.elements) * sizeof(float) * fastest.s_per_byte);
  }
  return most;
}

bool ExchangeTimes::holds(const comm::Schedule& schedule, const comm::WireShares& wire) const {
  comm::WholeRound round;
  const std::int64_t elements = elements_of(std::max(wire.summed, wire.dense));
  if (elements == 0 || schedule.tell_round(network_.topology, elements, 0, round)) return true;
  const comm::Cost cost = schedule.stated_cost(0, network_.topology, elements);
  return static_cast<double>(cost.messages) * network_.topology.ranks() <= kMostMessages;
}

}  // namespace lockstep::forecast
