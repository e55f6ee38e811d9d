#include "analysis/scaling/analysis.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <initializer_list>
#include <span>

#include "comm/link_text.h"

namespace lockstep::scaling {

namespace {

/// Mean of what `value` finds in each launch.
template <class Value>
double mean(std::span<const Launch> launches, Value value) {
  double sum = 0;
  for (const Launch& launch : launches) sum += std::invoke(value, launch);
  return sum / static_cast<double>(std::max<std::size_t>(1, launches.size()));
}

/// The same of a struct of numbers.
template <class Parts>
Parts mean(std::span<const Launch> launches, Parts Launch::*in,
           std::initializer_list<double Parts::*> parts) {
  Parts all;
  for (double Parts::*part : parts)
    all.*part = mean(launches, [&](const Launch& launch) { return launch.*in.*part; });
  return all;
}

bool is_simulated(const Point& point) { return std::ranges::all_of(point.launches, &Launch::is_simulated); }

/// Simulated time repeats exactly, so one launch leaves no uncertainty.
Estimate exact_if(bool is_exact, const Estimate& estimate) {
  return is_exact && std::isnan(estimate.low) ? Estimate{estimate.value, estimate.value, estimate.value}
                                              : estimate;
}

double work_of(const Launch& launch) { return launch.traced_ms - launch.waits.all(); }

/// The compute time that the samples of a rank of `point` took at the reference: in the same round, or else
/// on average. 0 without traces.
double expected_work(const Point& reference, const Point& point, int round) {
  double work = 0;
  for (const RankWork& rank : ranks_of(reference)) work += rank.busy_ms / reference.ranks;
  const auto same = std::ranges::find(reference.launches, round, &Launch::round);
  if (same != reference.launches.end() && same->traced_ms > 0) work = work_of(*same);
  return work * static_cast<double>(point.batch) / point.ranks * reference.ranks /
         static_cast<double>(reference.batch);
}

/// Sets the means of what the traces of `launches` show.
void add_trace_means(const Point& reference, std::span<const Launch> launches, Row& row) {
  row.traced_ms = mean(launches, &Launch::traced_ms);
  row.least_work_ms = mean(launches, &Launch::least_work_ms);
  row.waits = mean(launches, &Launch::waits,
                   {&Waits::communication, &Waits::samples, &Waits::uneven_samples, &Waits::uneven_work});
  row.phases = mean(launches, &Launch::phases,
                    {&Phases::data, &Phases::forward, &Phases::backward, &Phases::update, &Phases::exposed,
                     &Phases::other, &Phases::encoding, &Phases::communication});
  row.extra_work_ms = mean(launches, [&](const Launch& launch) {
    const double expected = expected_work(reference, *row.point, launch.round);
    return expected > 0 && launch.traced_ms > 0 ? work_of(launch) - expected : 0;
  });
}

Estimate mean_fraction(const std::vector<double>& fractions) {
  Estimate fraction = report::geometric_mean(fractions);
  if (fraction.high > 1) fraction.high = std::max(1.0, fraction.value);
  return fraction;
}

void add_factors(const Point& reference, Row& row) {
  const Point& point = *row.point;
  std::vector<double> waits, communication, load_balance, data_supply, computation;
  for (const Launch& launch : point.launches) {
    if (!(launch.traced_ms > 0)) continue;
    const double last = launch.traced_ms - launch.waits.communication, work = work_of(launch);
    const double average = work + launch.waits.samples;
    waits.push_back(point.ranks == 1 ? 0 : launch.waits.communication);
    communication.push_back(1 - waits.back() / launch.traced_ms);
    load_balance.push_back(average / last);
    data_supply.push_back(work / average);
    if (const double expected = expected_work(reference, point, launch.round); expected > 0)
      computation.push_back(expected / work);
  }
  row.communication_ms = report::arithmetic_mean(waits);
  if (row.communication_ms.low < 0) row.communication_ms.low = std::min(0.0, row.communication_ms.value);
  row.factors = {.communication = mean_fraction(communication),
                 .load_balance = mean_fraction(load_balance),
                 .data_supply = mean_fraction(data_supply),
                 .computation = report::geometric_mean(computation)};
}

/// What sending gradients costs; launches differ by noise that does not grow with it.
Estimate exposed(const Point& point) {
  std::vector<double> all;
  for (const Launch& launch : point.launches)
    if (std::isfinite(launch.exposed_ms)) all.push_back(launch.exposed_ms);
  return report::arithmetic_mean(all);
}

/// A higher speed-up leaves a smaller fraction.
Estimate serial_fractions(const Estimate& speedup, double ratio) {
  return {report::serial_fraction(speedup.value, ratio), report::serial_fraction(speedup.high, ratio),
          report::serial_fraction(speedup.low, ratio)};
}

Row row_of(const Study& study, const Curve& curve, const Point& reference, const Point& point) {
  std::vector<double> steps;
  for (const Launch& launch : point.launches) steps.push_back(launch.step_ms);
  Row row{.curve = &curve, .point = &point, .reference = &point == &reference};
  row.of_script = study.script.has_value();
  row.sync = synchronisation_of(study, point);
  row.apart = point.ranks > 1 && row.sync.rule != "bulk";
  row.lossy = row.apart || (point.ranks > 1 && row.sync.compressor != "none");
  row.ratio = static_cast<double>(point.ranks) / reference.ranks;
  row.step_ms = exact_if(is_simulated(point), report::geometric_mean(steps));
  row.p95_ms = mean(point.launches, &Launch::p95_ms);
  row.mean_ms = mean(point.launches, &Launch::mean_ms);
  row.samples_per_s =
      point.batch_is_known ? 1e3 * static_cast<double>(point.batch) / row.step_ms.value : kUnknown;
  row.speedup = row.reference ? Estimate{1, 1, 1} : speedup_over(reference, point);
  row.efficiency = row.speedup.times(1 / row.ratio);
  row.serial_fraction = serial_fractions(row.speedup, row.ratio);
  row.exposed_ms = exposed(point);
  if (std::ranges::all_of(point.launches, [](const Launch& launch) { return launch.wire_bytes > 0; }))
    row.wire_bytes = mean(point.launches, &Launch::wire_bytes);
  row.mean_wire_bytes = mean(point.launches, &Launch::mean_wire_bytes);
  row.link_ms = mean(point.launches, &Launch::link_ms);
  if (point.flops_per_sample > 0) row.flops_per_s = point.flops_per_sample * row.samples_per_s;
  row.other_cores = mean(point.launches, &Launch::other_cores);
  row.idle_cores = mean(point.launches, &Launch::idle_cores);
  row.training = training_time(study, point, point.batch, row.step_ms.value);
  if (row.apart) {  // the traced steps are no whole periods, so the wait is that of the timed ones
    Phases& work = row.phases;
    work = mean(point.launches, &Launch::phases,
                {&Phases::data, &Phases::forward, &Phases::backward, &Phases::update});
    const double rest_ms =
        std::max(0.0, row.step_ms.value - work.data - work.forward - work.backward - work.update);
    work.exposed = std::fmin(mean(point.launches, &Launch::waited_ms), rest_ms);  // older studies lack it
    work.other = rest_ms - work.exposed;
    work.encoding = work.communication = kUnknown;
    return row;
  }
  add_trace_means(reference, point.launches, row);
  add_factors(reference, row);
  return row;
}

/// Sets the bus bandwidth, and that of the simulated or calibrated link. The calibration has timed one rank's
/// (bytes, seconds) while `sharing` ranks used the link, and its last message is the largest.
/// It does not apply to a variant that changes the transport or the device.
void add_bandwidth(const Study& study, Row& row) {
  const Point& point = *row.point;
  if (point.ranks == 1) return;
  row.busbw_is_least = !(row.phases.communication > 0);
  const double bytes = row.wire_bytes > 0 ? row.wire_bytes : mean(point.launches, &Launch::nominal_bytes);
  row.busbw = 1e3 * bytes / (row.busbw_is_least ? row.step_ms.value : row.phases.communication);
  const auto changes_link = [](const std::string& each) {
    return each.starts_with("transport") || each.starts_with("device");
  };
  const bench::LinkTimes& times = point.nodes > 1 ? study.network.across : study.network.inside;
  if (const std::string stated = simulated_link_of(study, *row.curve); !stated.empty())
    row.link_bandwidth = 1 / comm::parse_link(stated).s_per_byte;
  else if (!times.swaps.empty() && std::ranges::none_of(row.curve->settings, changes_link))
    row.link_bandwidth = times.sharing * times.swaps.back().first / times.swaps.back().second;
}

/// Empty unless all trainings reached the target: a mean over only those that did would flatter the point.
std::vector<double> needed_for_target(const Point& point, double TargetRun::*amount) {
  std::vector<double> values;
  if (!std::ranges::all_of(point.target_runs, &TargetRun::reached)) return values;
  for (const TargetRun& run : point.target_runs) values.push_back(run.*amount);
  return values;
}

ToTarget to_target(const Study& study, const Point& baseline, const Point& point) {
  const auto needed = [&](double TargetRun::*amount) {
    return report::geometric_mean(needed_for_target(point, amount));
  };
  // Without a count of the samples, they follow from the batch size. Its ratios are known even if it is not.
  const auto counted = study.follows_trainings() ? &TargetRun::steps : &TargetRun::samples;
  const auto unit = [&](const Point& each) {
    return study.follows_trainings() ? static_cast<double>(each.batch) : 1;
  };
  return {
      .steps = needed(&TargetRun::steps),
      .samples = needed(counted).times(point.batch_is_known ? unit(point) : kUnknown),
      .seconds = needed(&TargetRun::seconds),
      .throughput = speedup_over(baseline, point),
      .statistical_efficiency = target_ratio(point, baseline, counted).times(unit(baseline) / unit(point)),
      .speedup = target_ratio(point, baseline, &TargetRun::seconds),
      .baseline = &baseline == &point};
}

}  // namespace

bool Row::missed_target() const { return !std::ranges::all_of(point->target_runs, &TargetRun::reached); }

Estimate proportional(double value, const Estimate& basis) {
  return {value, value * basis.low / basis.value, value * basis.high / basis.value};
}

Estimate inversely_proportional(double value, const Estimate& basis) {
  return {value, value * basis.value / basis.high, value * basis.value / basis.low};
}

Estimate speedup_range(const Predicted& size) {
  if (!(size.speedup_low > 0)) return {size.speedup};
  return {size.speedup, size.speedup_low, size.speedup_high};
}

Estimate target_ratio(const Point& base, const Point& point, double TargetRun::*amount) {
  const std::vector<double> before = needed_for_target(base, amount),
                            after = needed_for_target(point, amount);
  const Estimate ratio = report::ratio_of_means(before, after);
  if (std::min(before.size(), after.size()) < kFewestRepeats) return {ratio.value};
  // Seeds may well need the same number of evaluations, and then there is no variance.
  return std::isfinite(ratio.low) && &base != &point ? ratio
                                                     : Estimate{ratio.value, ratio.value, ratio.value};
}

Row row_of_launch(const Row& first, const Row& row, const Launch& launch) {
  Row single = row;
  add_trace_means(*first.point, {&launch, 1}, single);
  return single;
}

Estimate speedup_over(const Point& reference, const Point& point) {
  std::vector<double> all;
  for (const Launch& launch : point.launches) {
    const auto before = std::ranges::find(reference.launches, launch.round, &Launch::round);
    if (before == reference.launches.end()) continue;
    all.push_back(before->step_ms / launch.step_ms * static_cast<double>(point.batch) /
                  static_cast<double>(reference.batch));
  }
  return exact_if(is_simulated(reference) && is_simulated(point), report::geometric_mean(all));
}

TrainingTime training_time(const Study& study, const Point& measured, std::int64_t batch, double step_ms) {
  double steps = number_setting(study.training, measured.settings, "train.steps");
  if (steps == 0)
    steps = std::round(number_setting(study.training, measured.settings, "train.epochs") *
                       static_cast<double>(measured.steps_per_epoch * measured.batch) /
                       static_cast<double>(batch));
  return steps > 0 ? TrainingTime{steps, steps * step_ms / 1e3} : TrainingTime{};
}

std::vector<RankWork> ranks_of(const Point& point) {
  std::vector<RankWork> all;
  double traced = 0;
  for (const Launch& launch : point.launches) {
    if (launch.ranks.empty()) continue;
    all.resize(launch.ranks.size());
    for (std::size_t rank = 0; rank < all.size(); ++rank)
      for (double RankWork::*part : {&RankWork::busy_ms, &RankWork::samples_ms, &RankWork::last})
        all[rank].*part += launch.ranks[rank].*part;
    ++traced;
  }
  for (RankWork& rank : all)
    for (double RankWork::*part : {&RankWork::busy_ms, &RankWork::samples_ms, &RankWork::last})
      rank.*part /= traced;
  return all;
}

std::vector<Row> rows_of(const Study& study) {
  std::vector<Row> rows;
  for (const Curve& curve : study.curves) {
    const Point* reference = nullptr;
    for (const std::size_t at : curve.points) {
      const Point& point = study.points[at];
      if (point.launches.empty()) continue;
      if (reference == nullptr) reference = &point;
      Row& row = rows.emplace_back(row_of(study, curve, *reference, point));
      add_bandwidth(study, row);
      const auto baseline =
          std::ranges::find(rows, curve.mode, [](const Row& each) { return each.curve->mode; });
      row.target = to_target(study, *baseline->point, point);
    }
  }
  return rows;
}

}  // namespace lockstep::scaling
