#include "analysis/forecast/forecast.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <memory>
#include <numbers>
#include <utility>

#include "analysis/forecast/step_model.h"
#include "comm/compress/auto/auto_choice.h"
#include "comm/named.h"
#include "job/settings/network.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::forecast {

namespace {

/// Unless named, only those that send messages: the others reduce in shared memory or in a library.
std::vector<comm::BenchSchedule> candidates(const StepLoad& load, const Machine& machine, int ranks,
                                            const ScheduleChoice& choice) {
  if (choice.configured && load.config->part_name("allreduce") != "auto") {
    const comm::BenchSchedule own = configured_schedule(load, machine, ranks);
    const bool is_nccl = load.config->part_name("transport") == "nccl" || trainer::wants_gpu(*load.config);
    if (!own.schedule->library() || !is_nccl) return {own};
    // NCCL selects between these two.
    return {{"nccl:ring", comm::schedule_called("ring")},
            {"nccl:double_tree", comm::schedule_called("double_tree")}};
  }
  std::vector<comm::BenchSchedule> all = comm::bench_schedules(choice.names);
  if (choice.names.empty())
    std::erase_if(all, [](const auto& each) { return each.schedule->library() || each.schedule->shared(); });
  return all;
}

struct Candidate {
  std::string name;
  std::shared_ptr<const comm::Schedule> schedule;
  double least_s = 0;  ///< no step can be shorter
};

/// In the order of their bounds, without those whose plans do not fit in memory.
std::vector<Candidate> in_order_of_bounds(StepModel& model,
                                          const std::vector<comm::BenchSchedule>& schedules) {
  std::vector<Candidate> all;
  for (const comm::BenchSchedule& each : schedules) {
    bool fits = true;
    const ForecastRow bound = model.row([&](ExchangeTimes& times, const comm::WireShares& wire) {
      fits = fits && times.holds(*each.schedule, wire);
      return fits ? times.least_s(*each.schedule, wire) : 0;
    });
    if (fits) all.push_back({each.name, each.schedule, bound.step_s});
  }
  std::ranges::stable_sort(all, {}, &Candidate::least_s);
  if (!all.empty()) return all;
  throw Error(Fault::config,
              "simulating these all-reduce algorithms at this many ranks needs too much memory",
              "choose ring or halving_doubling, or let the forecast select the algorithm");
}

/// Replaces uncompressed `rows` with those of the level that `auto` selects if it measures these times.
void select_level(const StepLoad& load, const Machine& machine, const ScheduleChoice& choice,
                  std::vector<ForecastRow>& rows) {
  const ForecastRow exact = rows.front();
  std::vector<std::vector<ForecastRow>> by_level{rows};
  std::vector<double> waits{exact.step_s - exact.compute_s};
  for (StepLoad level : load.levels) {
    level.batch = load.batch;
    by_level.push_back(forecast(level, machine, exact.ranks, choice));
    waits.push_back(by_level.back().front().step_s - exact.compute_s);  // with the encoding
  }
  const std::size_t best = comm::best_level(0, waits, exact.compute_s, exact.step_s);
  rows = std::move(by_level[best]);
  for (ForecastRow& row : rows) row.level = best == 0 ? "none" : load.levels[best - 1].compressor;
}

}  // namespace

comm::VirtualNetwork Machine::network(int ranks) const {
  comm::Topology topology = comm::Topology::in_blocks(ranks, ranks_per_node);
  if (topology.nodes() > 1) topology = topology.with_latency_bytes(across.latency_s / across.s_per_byte);
  const auto [name, settings] = comm::part_called(comm::fabrics(), fabric);
  return {.topology = topology,
          .inside = inside,
          .across = across,
          .add_s_per_byte = add_s_per_byte,
          .fabric = ranks > 1 ? comm::fabrics().create(name, settings, topology.nodes()) : nullptr,
          .crowding = crowding,
          .inside_costs = inside_costs,
          .across_costs = across_costs};
}

int workers_of(const Config& config, int ranks) {
  return ranks - trainer::sync_options(config, ranks).traits.server_ranks;
}

comm::BenchSchedule configured_schedule(const StepLoad& load, const Machine& machine, int ranks) {
  const Config& config = *load.config;
  const Device device{trainer::wants_gpu(config) ? DeviceKind::cuda : DeviceKind::cpu};
  const bool one_node = ranks <= machine.ranks_per_node;
  return {trainer::schedule_name(config, device, one_node, ranks),
          trainer::make_schedule(config, device, one_node, ranks)};
}

std::vector<std::string> batch_notes(const StepLoad& load, const std::vector<ForecastRow>& rows) {
  std::vector<std::string> notes;
  int last = 0;
  for (const ForecastRow& row : rows) {
    const bool changes_level = &row == rows.data() || (&row - 1)->level != row.level;
    if (!row.level.empty() && changes_level)
      notes.push_back(
          fmt::format("From {} ranks on, compress.name=auto is simulated as {}.", row.ranks, row.level));
    const bool trains =
        load.microbatch > 0 ? row.batch / load.microbatch >= row.workers : row.batch % row.workers == 0;
    if (!trains && row.ranks != std::exchange(last, row.ranks))
      notes.push_back(
          fmt::format("Sharing a global batch of {} among {} ranks requires another batch.microbatch; the "
                      "forecast assumes a per-rank batch size of up to {}.",
                      row.batch, row.workers, row.own_batch));
  }
  return notes;
}

std::optional<Error> obstacle(const StepLoad& load, Scaling scaling, int ranks) {
  const trainer::SyncTraits rule = trainer::sync_options(*load.config, ranks).traits;
  if (rule.misfit || scaling == Scaling::weak || ranks - rule.server_ranks <= load.batch) return rule.misfit;
  return Error(Fault::config,
               fmt::format("a global batch of {} samples cannot occupy {} ranks", load.batch,
                           ranks - rule.server_ranks),
               "use fewer ranks, a larger batch.global or weak scaling");
}

std::vector<ForecastRow> forecast(const StepLoad& load, const Machine& machine, int ranks,
                                  const ScheduleChoice& choice) {
  if (const std::optional<Error> error = obstacle(load, machine.scaling, ranks)) throw Error(*error);
  StepModel model(load, machine, ranks);
  if (ranks == 1) return {model.row({})};
  std::vector<ForecastRow> rows;
  double best_s = HUGE_VAL;
  for (const Candidate& each : in_order_of_bounds(model, candidates(load, machine, ranks, choice))) {
    if (!choice.all && each.least_s >= best_s) break;  // nor can those after it be faster
    rows.push_back(model.row([&](ExchangeTimes& times, const comm::WireShares& wire) {
      return times.seconds(each.name, *each.schedule, wire);
    }));
    rows.back().schedule = each.name;
    best_s = std::min(best_s, rows.back().step_s);
  }
  std::ranges::stable_sort(rows, {}, &ForecastRow::step_s);
  if (!choice.all) rows.resize(1);
  if (!load.levels.empty()) select_level(load, machine, choice, rows);
  return rows;
}

// The integral of x over the density of the maximum, by parts: of 1 - F(x)^p above 0, less F(x)^p below it.
double expected_maximum(int ranks) {
  if (ranks == 1) return 0;
  constexpr double kFar = 9, kStep = 1e-3;
  double sum = 0;
  for (int i = 0; i < static_cast<int>(2 * kFar / kStep); ++i) {
    const double x = -kFar + (i + 0.5) * kStep;
    const double below = std::pow(std::erfc(-x / std::numbers::sqrt2) / 2, ranks);
    sum += (x > 0 ? 1 - below : -below) * kStep;
  }
  return sum;
}

}  // namespace lockstep::forecast
