#include "tools/scaling/analysis.h"

#include <algorithm>
#include <cmath>
#include <initializer_list>

#include "trainer/report/run_files.h"

namespace lockstep::scaling {

namespace {

/// Mean of what `value` finds in each launch.
template <class Value>
double mean(const Point& point, Value value) {
  double sum = 0;
  for (const Launch& launch : point.launches) sum += value(launch);
  return sum / static_cast<double>(std::max<std::size_t>(1, point.launches.size()));
}

/// The same of a struct of numbers.
template <class Parts>
Parts mean(const Point& point, Parts Launch::*in, std::initializer_list<double Parts::*> parts) {
  Parts all;
  for (double Parts::*part : parts)
    all.*part = mean(point, [&](const Launch& launch) { return launch.*in.*part; });
  return all;
}

double mean_work(const Point& point) {
  double sum = 0;
  for (const RankWork& rank : ranks_of(point)) sum += rank.busy_ms;
  return sum / point.ranks;
}

/// Adds what traces tell.
void explain(const Point& reference, Row& row) {
  const Point& point = *row.point;
  if (row.apart) return;
  row.traced_ms = mean(point, [](const Launch& launch) { return launch.traced_ms; });
  row.least_work_ms = mean(point, [](const Launch& launch) { return launch.least_work_ms; });
  row.waits = mean(point, &Launch::waits,
                   {&Waits::communication, &Waits::samples, &Waits::uneven_samples, &Waits::uneven_work});
  row.phases = mean(point, &Launch::phases,
                    {&Phases::data, &Phases::forward, &Phases::backward, &Phases::update, &Phases::exposed,
                     &Phases::other, &Phases::encoding, &Phases::communication});
  if (!(row.traced_ms > 0)) return;
  const double last = row.traced_ms - row.waits.communication;
  const double average = last - row.waits.uneven_samples - row.waits.uneven_work;
  const double work = average - row.waits.samples;
  row.factors = {
      .communication = last / row.traced_ms, .load_balance = average / last, .data_supply = work / average};
  const double before = mean_work(reference);
  if (!(before > 0)) return;
  const double samples = static_cast<double>(point.batch) / point.ranks;
  const double expected = before * samples * reference.ranks / static_cast<double>(reference.batch);
  row.factors.computation = expected / work;
  row.extra_work_ms = work - expected;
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

Row row_of(const Curve& curve, const Point& reference, const Point& point, const std::string& rule) {
  std::vector<double> steps;
  for (const Launch& launch : point.launches) steps.push_back(launch.step_ms);
  Row row{.curve = &curve, .point = &point, .reference = &point == &reference};
  row.apart = point.ranks > 1 && sync_rule(point, rule) != "bulk";
  row.ratio = static_cast<double>(point.ranks) / reference.ranks;
  row.step_ms = report::geometric_mean(steps);
  row.p95_ms = mean(point, [](const Launch& launch) { return launch.p95_ms; });
  row.mean_ms = mean(point, [](const Launch& launch) { return launch.mean_ms; });
  row.samples_per_s =
      point.batch_is_known ? 1e3 * static_cast<double>(point.batch) / row.step_ms.value : kUnknown;
  row.speedup = row.reference ? Estimate{1, 1, 1} : speedup_over(reference, point);
  row.efficiency = row.speedup.times(1 / row.ratio);
  row.serial_fraction = serial_fractions(row.speedup, row.ratio);
  row.exposed_ms = exposed(point);
  if (point.flops_per_sample > 0) row.flops_per_s = point.flops_per_sample * row.samples_per_s;
  row.other_cores = mean(point, [](const Launch& launch) { return launch.other_cores; });
  row.idle_cores = mean(point, [](const Launch& launch) { return launch.idle_cores; });
  explain(reference, row);
  return row;
}

/// A mean over only the trainings that reached the target would flatter the point.
Estimate needed_for_target(const Point& point, double TargetRun::*amount) {
  if (point.target_runs.empty() || !std::ranges::all_of(point.target_runs, &TargetRun::reached)) return {};
  std::vector<double> values;
  for (const TargetRun& run : point.target_runs) values.push_back(run.*amount);
  return report::geometric_mean(values);
}

ToTarget to_target(const Row& baseline, const Row& row) {
  ToTarget target{.steps = needed_for_target(*row.point, &TargetRun::steps),
                  .samples = needed_for_target(*row.point, &TargetRun::samples),
                  .seconds = needed_for_target(*row.point, &TargetRun::seconds),
                  .throughput = row.samples_per_s / baseline.samples_per_s};
  target.statistical_efficiency =
      needed_for_target(*baseline.point, &TargetRun::samples).value / target.samples.value;
  target.speedup = needed_for_target(*baseline.point, &TargetRun::seconds).value / target.seconds.value;
  return target;
}

}  // namespace

Estimate speedup_over(const Point& reference, const Point& point) {
  std::vector<double> all;
  for (const Launch& launch : point.launches) {
    const auto before = std::ranges::find(reference.launches, launch.round, &Launch::round);
    if (before == reference.launches.end()) continue;
    all.push_back(before->step_ms / launch.step_ms * static_cast<double>(point.batch) /
                  static_cast<double>(reference.batch));
  }
  return report::geometric_mean(all);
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
  const auto settings = trainer::settings_in(study.config);
  const auto rule = settings.find("sync.name");
  const std::string recipe = rule == settings.end() ? "bulk" : rule->second;
  for (const Curve& curve : study.curves) {
    const Point* reference = nullptr;
    for (const std::size_t at : curve.points) {
      const Point& point = study.points[at];
      if (point.launches.empty()) continue;
      if (reference == nullptr) reference = &point;
      Row& row = rows.emplace_back(row_of(curve, *reference, point, recipe));
      row.of_script = study.script.has_value();
      row.training = training_time(study, point, point.batch, row.step_ms.value);
      row.target = to_target(
          *std::ranges::find(rows, curve.mode, [](const Row& each) { return each.curve->mode; }), row);
    }
  }
  return rows;
}

}  // namespace lockstep::scaling
