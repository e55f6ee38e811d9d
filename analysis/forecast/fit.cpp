#include "analysis/forecast/fit.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <numbers>

#include "comm/link_text.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::forecast {

namespace {

/// Assumptions of the range: the least relative error of a step time, and the error of exposed communication
/// for each doubling of the ranks beyond the anchor.
constexpr double kLeastError = 0.03, kErrorPerDoubling = 0.05;
/// No correction shortens a step to less than this fraction of what the anchor suggests.
constexpr double kLeastShare = 0.25;

/// How much later the last of `ranks` ranks is if delays are exponentially instead of normally distributed.
double heavy_tail(int ranks) {
  const double count = std::max(ranks, 2);
  return (std::log(count) + std::numbers::egamma + 0.5 / count - 1) / expected_maximum(std::max(ranks, 2));
}

double straggler_s(const ForecastRow& row) { return row.compute_s - row.even_s; }

/// How much longer, relatively, the compute time is if it does not fall below the smallest measured batch
/// size.
double unmeasured_saving(const ComputeCurve& curve, std::int64_t batch) {
  const auto& [smallest, seconds] = *curve.points().begin();
  return batch < smallest ? seconds / curve.at(batch) - 1 : 0;
}

/// What a residual adds to a simulated step: as expected, at least and at most.
struct Residual {
  double expected_s = 0, least_s = 0, most_s = 0;
  double constant_s = 0;  ///< the part of expected_s that is not attributed to the network
};

/// Waiting may take between half and twice its simulated time, and that part grows as the simulation does.
/// The rest is expected to stay constant, but may grow like the depth of a tree. With another compute time,
/// it only widens the range.
Residual residual_at(const ForecastRow& row, const PointCheck& anchor, bool same_network, bool same_compute) {
  const ForecastRow& then = anchor.simulated;
  const double all_s = anchor.measured.step_s - then.step_s, waits_s = then.step_s - then.even_s;
  const double scaled_s = std::clamp(all_s, -waits_s / 2, waits_s);
  const double depth = std::log2(row.ranks) / std::log2(then.ranks);
  double constant_s = (all_s - scaled_s) * std::min(1.0, depth), grown_s = 0;
  if (same_network && waits_s > 0)
    grown_s =
        scaled_s * (row.communication_s + straggler_s(row)) / (then.communication_s + straggler_s(then));
  else if (anchor.measured.nodes <= 1)  // the costs within a node remain
    constant_s = all_s * std::min(1.0, depth);
  if (constant_s < 0) constant_s *= std::min(1.0, row.step_s / then.step_s);
  const double kept_s = same_network ? scaled_s : 0;
  const double carried_s = same_compute ? constant_s : 0;
  return {.expected_s = grown_s + carried_s,
          .least_s = std::min(grown_s, kept_s) + std::min(carried_s, constant_s),
          .most_s = std::max(grown_s, kept_s) + std::max(carried_s, constant_s * std::max(1.0, depth)),
          .constant_s = carried_s};
}

}  // namespace

Forecaster::Forecaster(const StepLoad& load, Measurements measured, MachineOverrides overrides)
    : Forecaster(FitOnly{}, load, std::move(measured), std::move(overrides)) {
  if (measured_.points.size() > 1) held_out_ = PointCheck{measured_.points.back(), hold_out(load)};
}

ForecastRow Forecaster::hold_out(const StepLoad& load) const {
  Measurements smaller = measured_;
  smaller.points.pop_back();
  const MeasuredPoint& largest = measured_.points.back();
  // The measured machine, not the one that the user asks about.
  MachineOverrides same{.ranks_per_node = ranks_on_node(largest, fitted_.ranks_per_node)};
  if (!link_measured() && !stated_) same.across = overrides_.across;
  if (!measured_.network || measured_.network->inside.swaps.empty()) same.inside = overrides_.inside;
  StepLoad then = load;
  then.batch = largest.batch;
  return Forecaster(FitOnly{}, load, std::move(smaller), std::move(same))
      .forecast(then, Scaling::strong, largest.ranks, {.configured = true}, true)
      .front();
}

Forecaster::Forecaster(FitOnly, const StepLoad& load, Measurements measured, MachineOverrides overrides)
    : measured_(std::move(measured)), overrides_(std::move(overrides)) {
  if (measured_.parameters > 0 && measured_.parameters != load.parameters)
    throw Error(
        Fault::config,
        fmt::format("the measured model has {} parameters, but its config now gives {}{}",
                    measured_.parameters, load.parameters, load.note.empty() ? "" : " (" + load.note + ")"),
        "run the command where the measurement was started, or use --set data.files=FILE, or --sample and "
        "--classes");
  if (const comm::LinkSimulation stated = trainer::link_simulation(load.config->untracked());
      !stated.link.empty()) {
    // A simulated link is known exactly, whereas its measurement includes the machine's load.
    stated_ = comm::parse_link(stated.link);
    if (measured_.network) measured_.network->across = {}, measured_.network->all_reduce_s = 0;
    if (measured_.points.empty() && !overrides_.ranks_per_node)
      overrides_.ranks_per_node = stated.ranks_per_node;
    if (!overrides_.across) overrides_.across = stated_;
  }
  fit_network();
  if (measured_.points.empty()) return;
  fit_compute(load);
  for (const MeasuredPoint& point : measured_.points) {
    if (point.ranks == 1) continue;
    StepLoad then = load;
    then.batch = point.batch;
    Machine machine = fitted_;
    machine.scaling = Scaling::strong;
    machine.compute_s = machine.curve.at(point.batch);
    machine.ranks_per_node = ranks_on_node(point, fitted_.ranks_per_node);
    checks_.push_back({point, forecast::forecast(then, machine, point.ranks, {.configured = true}).front()});
  }
}

/// Launchers fill a node before they use the next, so the last one may have fewer ranks.
int Forecaster::ranks_on_node(const MeasuredPoint& point, int otherwise) const {
  if (point.nodes == 0) return otherwise;
  const int slots = measured_.network ? std::min(point.ranks, measured_.network->ranks_per_node) : 1;
  return (point.ranks - 1) / slots + 1 == point.nodes ? slots : (point.ranks - 1) / point.nodes + 1;
}

/// A link that was not measured is the user's, or else the default.
void Forecaster::fit_network() {
  fitted_.across = stated_.value_or(overrides_.across.value_or(comm::parse_link(kAssumedLink)));
  fitted_.inside = overrides_.inside.value_or(comm::parse_link(kAssumedInside));
  fitted_.ranks_per_node = overrides_.ranks_per_node.value_or(1);
  if (!measured_.points.empty())
    fitted_.ranks_per_node = ranks_on_node(measured_.points.back(), fitted_.ranks_per_node);
  if (!measured_.network) return;
  const bench::NetworkTimes& network = *measured_.network;
  fitted_.add_s_per_byte = network.add_s_per_byte;
  fitted_.encode_s_per_byte = network.encode_s_per_byte;
  if (!network.inside.swaps.empty()) {
    const FittedLink link = fit_link(network.inside);
    std::tie(fitted_.inside, fitted_.inside_costs) = std::tie(link.line, link.costs);
  }
  if (link_measured()) {
    const FittedLink link = fit_link(network.across);
    std::tie(fitted_.across, fitted_.across_costs) = std::tie(link.line, link.costs);
  }
}

/// A weight prediction repeats the optimizer's update, whose time only a study has measured.
double Forecaster::prediction_s(const StepLoad& load) const {
  const bool predicts = trainer::sync_options(*load.config, 1).traits.predicts;
  return predicts && !measured_.points.empty() ? measured_.points.front().update_s : 0;
}

void Forecaster::fit_compute(const StepLoad& load) {
  const MeasuredPoint& reference = measured_.points.front();
  const std::int64_t batch = scaled_batch(reference, *load.config, Scaling::weak);
  ComputeCurve& curve = fitted_.curve = measured_.curve;
  if (curve.points().empty())
    curve.set(batch, reference.work_s > 0 ? reference.work_s : reference.step_s);
  else if (reference.work_s > 0 && ranks_on_node(reference, 1) == 1)
    curve.scale(reference.work_s / curve.at(batch));  // the reference was measured more often
  fitted_.backward = reference.backward;
  fitted_.prediction_s = -prediction_s(load);  // the measured steps include it
  fitted_.jitter = measured_.jitter;
  for (const MeasuredPoint& point : measured_.points) {
    fitted_.jitter = point.jitter.value_or(fitted_.jitter);
    if (point.encoding_s > 0 && !load.compressor.empty())
      fitted_.encode_s_per_byte[load.compressor] =
          point.encoding_s / (4 * static_cast<double>(load.layout.stored_count()));
    if (point.work_s > 0 && ranks_on_node(point, 1) > 1) {
      fitted_.contending = ranks_on_node(point, 1);
      fitted_.contention =
          std::max(1.0, point.work_s / curve.at(scaled_batch(point, *load.config, Scaling::weak)));
    }
  }
  if (!measured_.network) return;
  Machine calibrated = fitted_;
  calibrated.ranks_per_node = measured_.network->ranks_per_node;
  const double messages_s =
      comm::sum_s(*configured_schedule(load, calibrated, measured_.network->ranks).schedule,
                  calibrated.network(measured_.network->ranks), 4);
  fitted_.collective_s = std::max(0.0, measured_.network->all_reduce_s - messages_s);
}

Machine Forecaster::machine(const StepLoad& load, Scaling scaling) const {
  Machine machine = fitted_;
  machine.scaling = scaling;
  machine.fabric = overrides_.fabric;
  machine.crowding = overrides_.crowding;
  machine.jitter = overrides_.jitter.value_or(machine.jitter);
  machine.ranks_per_node = overrides_.ranks_per_node.value_or(machine.ranks_per_node);
  if (overrides_.across)
    std::tie(machine.across, machine.across_costs) = std::pair(*overrides_.across, comm::MessageCosts{});
  if (overrides_.inside)
    std::tie(machine.inside, machine.inside_costs) = std::pair(*overrides_.inside, comm::MessageCosts{});
  if (overrides_.across && link_measured())
    machine.collective_s = 0;  // it includes the misfit of the measured link
  machine.prediction_s = (other_compute() ? 0 : machine.prediction_s) + prediction_s(load);
  if (!other_compute()) {
    machine.compute_s = machine.curve.at(load.batch);
    return machine;
  }
  machine.contention = 1;
  machine.compute_s = overrides_.compute_s ? *overrides_.compute_s
                                           : load.flops_per_sample * static_cast<double>(load.batch) *
                                                 machine.ranks_per_node / *overrides_.node_flops;
  if (machine.compute_s > 0) return machine;
  throw Error(Fault::config, "the model has no operations whose FLOPs are counted",
              "use --compute-ms instead");
}

const PointCheck* Forecaster::anchor(int ranks) const {
  if (checks_.empty() || ranks == 1) return nullptr;
  const auto above =
      std::ranges::upper_bound(checks_, ranks, {}, [](const auto& each) { return each.measured.ranks; });
  return above == checks_.begin() ? &checks_.front() : &*(above - 1);
}

bool Forecaster::same_network(const PointCheck& anchor, const ForecastRow& row) const {
  if (anchor.simulated.nodes == 1) return row.nodes == 1 && !overrides_.inside;
  return link_measured() && !overrides_.across;
}

/// The step at the anchor's throughput per rank; 0 if `row` may be faster than that.
double Forecaster::least_step_s(const ForecastRow& row, const PointCheck& anchor) const {
  const MeasuredPoint& known = anchor.measured;
  const bool other_machine = other_compute() || overrides_.jitter || overrides_.inside ||
                             (known.nodes != 1 && overrides_.across) ||
                             overrides_.ranks_per_node.value_or(row.ranks) < ranks_on_node(known, 1);
  if (other_machine || row.ranks < known.ranks || row.own_batch > anchor.simulated.own_batch) return 0;
  return known.step_s * static_cast<double>(row.own_batch) / static_cast<double>(anchor.simulated.own_batch);
}

double Forecaster::relative_error(const MeasuredPoint& known) const {
  double error = std::max({kLeastError, known.uncertainty, measured_.points.front().uncertainty});
  for (const PointCheck& check : checks_) error = std::max(error, std::min(1.0, std::abs(check.error())));
  return error;
}

/// As in the study's own table, the step of one rank includes its encoding, as far as `load` still needs it.
double Forecaster::reference_encoding_s(const StepLoad& load, const Machine& machine) const {
  const MeasuredPoint& reference = measured_.points.front();
  if (reference.ranks > 1 || reference.encoding_s <= 0 || other_compute() ||
      obstacle(load, machine.scaling, 1))
    return 0;
  return std::min(reference.step_s - reference.work_s,
                  forecast::forecast(load, machine, 1).front().exposed_s);
}

/// `slow_link_s`: how much longer the step is on kSlowLink, if the link is unknown.
void Forecaster::correct(ForecastRow& row, bool as_measured, double slow_link_s) const {
  const PointCheck* const from = anchor(row.ranks);
  const MeasuredPoint& known = from != nullptr ? from->measured : measured_.points.front();
  const Residual residual =
      from != nullptr ? residual_at(row, *from, same_network(*from, row), !other_compute()) : Residual{};
  const double share = kLeastShare / (from != nullptr ? std::max(1.0, 1 + from->error()) : 1);
  const double step_s = std::max({row.step_s + residual.expected_s, share * row.step_s,
                                  from != nullptr && as_measured ? least_step_s(row, *from) : 0});

  const double doublings = std::max(0.0, std::log2(row.ranks) - std::log2(known.ranks));
  const double exposed_s = kErrorPerDoubling * doublings * row.exposed_s;
  const double tail_s =
      straggler_s(row) * std::max(0.0, heavy_tail(row.workers) / heavy_tail(known.ranks) - 1);
  const double small_batch_s = row.compute_s * unmeasured_saving(fitted_.curve, row.own_batch);
  const double longest_s =
      std::max(step_s, row.step_s + residual.most_s) + exposed_s + tail_s + small_batch_s + slow_link_s;
  const double shortest_s =
      std::clamp(row.step_s + residual.least_s - exposed_s - std::min(tail_s, straggler_s(row) / 2),
                 kLeastShare * step_s, step_s);

  const double alone_s = row.step_s * row.speedup, margin = 1 + relative_error(known);
  row.unexplained_s = step_s - row.step_s - (residual.expected_s - residual.constant_s);
  row.step_s = step_s;
  row.compute_s = std::min(row.compute_s, step_s);
  row.even_s = std::min(row.even_s, step_s);
  row.exposed_s = step_s - row.compute_s;
  row.speedup = alone_s / step_s;
  row.efficiency = row.speedup / row.ranks;
  row.speedup_low = alone_s / (longest_s * margin);
  row.speedup_high = alone_s / std::max(shortest_s / margin, row.even_s);
}

/// Above the largest measured batch size, the compute time may stay constant or grow in proportion. This
/// applies to the rank of `row` and to the single rank with `reference_batch`, unless the user gave its time.
void Forecaster::cover_larger_batches(ForecastRow& row, std::int64_t reference_batch) const {
  const auto [largest, largest_s] = *fitted_.curve.points().rbegin();
  if (std::max(reference_batch, row.own_batch) <= largest) return;
  const double alone_s = row.step_s * row.speedup;
  const double longest_s = alone_s / row.speedup_low, shortest_s = alone_s / row.speedup_high;
  for (const double exponent : {0.0, 1.0}) {
    const auto factor = [&](std::int64_t batch) {
      const double growth = std::pow(static_cast<double>(batch) / static_cast<double>(largest), exponent);
      return batch > largest ? largest_s * growth / fitted_.curve.at(batch) : 1;
    };
    const double reference = other_compute() ? 1 : factor(reference_batch);
    const double own = factor(row.own_batch) * reference / factor(reference_batch);
    const double added_s = row.compute_s * (own - 1);
    const double uncovered_s = std::max(0.0, std::min(-added_s, row.communication_s - row.exposed_s));
    row.speedup_low = std::min(row.speedup_low, reference * alone_s / (longest_s + added_s + uncovered_s));
    row.speedup_high =
        std::max(row.speedup_high, reference * alone_s / std::max(shortest_s + added_s, own * row.even_s));
  }
}

std::vector<ForecastRow> Forecaster::forecast(const StepLoad& load, Scaling scaling, int ranks,
                                              const ScheduleChoice& choice, bool as_measured) const {
  const Machine simulated = machine(load, scaling);
  std::vector<ForecastRow> rows = forecast::forecast(load, simulated, ranks, choice);
  if (measured_.points.empty()) return rows;
  std::vector<ForecastRow> slow_rows;
  if (uses_default_link(rows.front())) {
    Machine slow = simulated;
    slow.across = comm::parse_link(kSlowLink);
    slow_rows = forecast::forecast(load, slow, ranks, choice);
  }
  const double encoding_s = reference_encoding_s(load, simulated);
  for (ForecastRow& row : rows) {
    row.speedup *= 1 + encoding_s / simulated.compute_s;
    const auto slow =
        choice.all ? std::ranges::find(slow_rows, row.schedule, &ForecastRow::schedule) : slow_rows.begin();
    correct(row, as_measured, slow == slow_rows.end() ? 0 : std::max(0.0, slow->step_s - row.step_s));
    cover_larger_batches(row, load.batch);
  }
  return rows;
}

}  // namespace lockstep::forecast
