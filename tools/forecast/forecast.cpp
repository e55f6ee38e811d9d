#include "tools/forecast/forecast.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <memory>
#include <numbers>

#include "comm/bench/bench_allreduce.h"
#include "comm/named.h"
#include "tools/forecast/exchange_times.h"

namespace lockstep::trainer {

namespace {

comm::VirtualNetwork network_of(const Machine& machine, int ranks) {
  std::vector<int> nodes;
  for (int rank = 0; rank < ranks; ++rank) nodes.push_back(rank / machine.ranks_per_node);
  const comm::Topology topology(nodes);
  const auto [name, settings] = comm::part_called(comm::fabrics(), machine.fabric);
  return {.topology = topology,
          .inside = machine.inside,
          .across = machine.across,
          .add_s_per_byte = machine.add_s_per_byte,
          .fabric = comm::fabrics().create(name, settings, topology.nodes()),
          .crowding = machine.crowding};
}

/// Those of the table that send messages between nodes: others sum in memory, or as a library sees fit.
std::vector<comm::BenchSchedule> candidates(const std::vector<std::string>& names) {
  std::vector<comm::BenchSchedule> all = comm::bench_schedules(names);
  if (names.empty())
    std::erase_if(all, [](const auto& each) { return each.schedule->library() || each.schedule->shared(); });
  return all;
}

/// A rank's step without the others.
struct Compute {
  double all_s = 0;
  double last_backward_s = 0;  ///< while which gradients complete
};

/// Ranks wait for the slowest whenever they exchange: over a longer period their times even out.
Compute compute_of(const StepLoad& load, const Machine& machine, int ranks) {
  const bool strong = machine.scaling == Scaling::strong;
  const double alone = strong ? machine.compute_s / ranks : machine.compute_s;
  const std::int64_t microbatches =
      strong ? std::max<std::int64_t>(1, load.microbatches / ranks) : load.microbatches;
  const double varies = machine.jitter / std::sqrt(static_cast<double>(load.rhythm.period));
  const double slowest = alone * (1 + varies * expected_maximum(ranks));
  return {slowest, slowest / static_cast<double>(microbatches) * (1 - load.forward)};
}

/// A step, when `seconds` tells how long each exchange takes. Exchanges run one after another, each once its
/// gradients are complete: start(k) = max(ready(k), end(k - 1)).
template <class Seconds>
double step_s(const StepLoad& load, const Compute& compute, const Seconds& seconds) {
  const SyncPattern& rhythm = load.rhythm;
  double end = 0, together = 0;
  for (const StepLoad::Sum& sum : load.sums) {
    const double takes = seconds(sum.wire);
    together += takes;
    end = std::max(end, compute.all_s - compute.last_backward_s * (1 - sum.ready)) + takes;
  }
  if (rhythm.with_backward) return std::max(compute.all_s, end);
  const double exposed = std::max(0.0, rhythm.arrays * together - rhythm.hidden_steps * compute.all_s);
  return compute.all_s + exposed / static_cast<double>(rhythm.period);
}

ForecastRow row_of(const Machine& machine, const Compute& compute, int ranks, const std::string& schedule,
                   double step) {
  const double samples = machine.scaling == Scaling::weak ? ranks : 1;
  const double speedup = samples * machine.compute_s / step;
  return {ranks, schedule, step, compute.all_s, step - compute.all_s, speedup, speedup / ranks};
}

struct Candidate {
  std::string name;
  std::shared_ptr<const comm::Schedule> schedule;
  double least_s = 0;  ///< no step can be shorter
};

/// In the order of their bounds, without those whose plans no memory holds.
std::vector<Candidate> in_order_of_bounds(const StepLoad& load, const Compute& compute,
                                          const ExchangeTimes& times, const std::vector<std::string>& names) {
  std::vector<Candidate> all;
  for (comm::BenchSchedule& each : candidates(names)) {
    const comm::Schedule& schedule = *each.schedule;
    if (!std::ranges::all_of(load.sums, [&](const auto& sum) { return times.holds(schedule, sum.wire); }))
      continue;
    const auto least = [&](const comm::WireShares& wire) { return times.least_s(schedule, wire); };
    all.push_back({each.name, each.schedule, step_s(load, compute, least)});
  }
  std::ranges::stable_sort(all, {}, &Candidate::least_s);
  if (!all.empty()) return all;
  throw Error(Fault::config,
              "simulating these all-reduce algorithms at this many ranks needs too much memory",
              "choose ring or halving_doubling, or let the forecast select the algorithm");
}

}  // namespace

std::vector<ForecastRow> forecast(const StepLoad& load, const Machine& machine, int ranks,
                                  const ScheduleChoice& choice) {
  const Compute compute = compute_of(load, machine, ranks);
  if (ranks == 1) return {row_of(machine, compute, 1, "", compute.all_s)};
  ExchangeTimes times(network_of(machine, ranks));
  std::vector<ForecastRow> rows;
  double best_s = std::numeric_limits<double>::infinity();
  for (const Candidate& each : in_order_of_bounds(load, compute, times, choice.names)) {
    if (!choice.all && each.least_s >= best_s) break;  // nor can those after it be faster
    const auto seconds = [&](const comm::WireShares& wire) {
      return times.seconds(each.name, *each.schedule, wire);
    };
    const double step = step_s(load, compute, seconds);
    best_s = std::min(best_s, step);
    rows.push_back(row_of(machine, compute, ranks, each.name, step));
  }
  std::ranges::stable_sort(rows, {}, &ForecastRow::step_s);
  if (!choice.all) rows.resize(1);
  return rows;
}

// The integral of x over the density of the maximum, by parts: of 1 - F(x)^p above 0, less F(x)^p below it.
double expected_maximum(int ranks) {
  constexpr double kFar = 9, kStep = 1e-3;
  double sum = 0;
  for (int i = 0; i < static_cast<int>(2 * kFar / kStep); ++i) {
    const double x = -kFar + (i + 0.5) * kStep;
    const double below = std::pow(std::erfc(-x / std::numbers::sqrt2) / 2, ranks);
    sum += (x > 0 ? 1 - below : -below) * kStep;
  }
  return sum;
}

}  // namespace lockstep::trainer
