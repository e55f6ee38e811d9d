#include "analysis/forecast/measurements.h"

#include <algorithm>
#include <cmath>

#include "analysis/report/run_record.h"
#include "analysis/scaling/analysis.h"
#include "analysis/scaling/plan.h"
#include "core/error.h"
#include "job/report/run_files.h"

namespace lockstep::forecast {

namespace {

/// Older studies do not record nodes, but their launches chose the all-reduce in shared memory on one node
/// only.
int nodes_of_point(const scaling::Study& study, const scaling::Point& point, const Calibration& calibration) {
  if (point.nodes > 0) return point.nodes;
  if (!calibration.networks.empty())
    return (point.ranks - 1) / calibration.networks.back().ranks_per_node + 1;
  const bool shared = std::ranges::any_of(study.machine, [&](const std::string& fact) {
    return fact.starts_with("ranks: " + std::to_string(point.ranks) + " ") &&
           fact.find(" shared,") != std::string::npos;
  });
  return shared || point.ranks == 1 ? 1 : 0;
}

/// Tracing slows a step down, so traces give only fractions of the untraced step time.
MeasuredPoint measured_point(const scaling::Row& row) {
  const report::Estimate& step = row.step_ms;
  MeasuredPoint point{.ranks = row.point->ranks,
                      .batch = row.point->batch,
                      .step_s = 1e-3 * step.value,
                      .uncertainty = std::isfinite(step.high) ? step.high / step.value - 1 : 0,
                      .encoding_s = 1e-3 * row.phases.encoding,
                      .update_s = 1e-3 * row.phases.update};
  const scaling::Waits& waits = row.waits;
  const double work_ms = row.traced_ms - waits.communication - waits.uneven_samples - waits.uneven_work;
  if (work_ms > 0 && row.phases.backward > 0) point.backward = std::min(1.0, row.phases.backward / work_ms);
  if (point.ranks == 1) {
    point.work_s = std::max(point.step_s - point.encoding_s, point.step_s / 10);
    point.jitter = jitter_from_quantiles(step.value, row.p95_ms);
  } else if (work_ms > 0) {
    point.work_s = point.step_s * work_ms / row.traced_ms;
    point.jitter = std::clamp(
        (waits.uneven_work + waits.uneven_samples) / expected_maximum(point.ranks) / work_ms, 0.0, 1.0);
  }
  return point;
}

/// With fewer steps, the p95 of a run includes its slow first steps.
constexpr int kLongRun = 100;

/// Of the logged steps but the first.
std::optional<double> logged_jitter(const std::string& directory) {
  std::vector<double> times;
  for (const report::LoggedStep& step : report::read_run(directory).steps)
    if (step.ms > 0) times.push_back(step.ms);
  if (times.size() < 4) return std::nullopt;
  times.erase(times.begin());
  return jitter_from_quantiles(report::median(times), report::quantile(times, 0.95));
}

}  // namespace

std::int64_t scaled_batch(const MeasuredPoint& point, const Config& config, Scaling scaling) {
  return scaling == Scaling::strong ? point.batch : (point.batch - 1) / workers_of(config, point.ranks) + 1;
}

Measurements study_measurements(const scaling::Study& study, const scaling::Curve& curve,
                                const Calibration& calibration) {
  Measurements measured;
  const bool is_simulated = !scaling::simulated_link_of(study, curve).empty();
  const int per_node = std::max(
      1, static_cast<int>(scaling::number_setting(study.config, curve.settings, "debug.ranks_per_node")));
  for (const scaling::Row& row : scaling::rows_of(study)) {
    if (row.curve != &curve) continue;
    measured.points.push_back(measured_point(row));
    measured.points.back().nodes =
        is_simulated ? (row.point->ranks - 1) / per_node + 1 : nodes_of_point(study, *row.point, calibration);
  }
  for (const ComputeTime& each : calibration.compute) {
    if (each.settings != scaling::compute_settings(curve.settings) || !(each.step_s > 0)) continue;
    // Disturbances only slow a launch down, so the fastest gives the shape of the curve.
    if (measured.curve.points().contains(each.batch) && measured.curve.at(each.batch) < each.step_s) continue;
    measured.curve.set(each.batch, each.step_s);
    if (each.batch == measured.curve.points().rbegin()->first) measured.jitter = each.jitter;
  }
  measured.network = merged_network(calibration);
  // The links were calibrated with the settings of the first curve.
  if (measured.network && link_settings(curve.settings) != link_settings(study.curves.front().settings)) {
    measured.network->inside = measured.network->across = {};
    measured.network->all_reduce_s = 0;
  }
  // A sweep may vary the model.
  if (scaling::compute_settings(curve.settings).empty()) measured.parameters = study.parameters;
  return measured;
}

Measurements run_measurements(const std::string& directory) {
  const trainer::RunSummary summary = trainer::read_summary(directory).value_or(trainer::RunSummary());
  const double batch = static_cast<double>(summary.samples) / static_cast<double>(summary.steps);
  MeasuredPoint point{.ranks = summary.facts.ranks, .step_s = batch / summary.samples_per_s};
  if (!(summary.steps > 0 && batch >= 1 && std::isfinite(point.step_s) && point.step_s > 0 &&
        summary.step_ms.median > 0 && summary.exposed_comm_ms >= 0 && point.ranks > 0))
    throw Error(Fault::config, "'" + directory + "' has no summary.json with step times",
                "pass a run that has finished or was stopped, or a config with --compute-ms");
  point.batch = std::llround(batch);
  point.nodes = point.ranks == 1 ? 1 : 0;
  const double waited_s = point.ranks == 1 ? 0 : 1e-3 * summary.exposed_comm_ms;
  point.work_s = std::max(0.0, point.step_s - waited_s);
  if (point.ranks == 1)
    point.jitter = summary.steps < kLongRun
                       ? logged_jitter(directory)
                       : jitter_from_quantiles(summary.step_ms.median, summary.step_ms.p95);
  return {.points = {point}, .parameters = std::max<std::int64_t>(0, summary.facts.parameters)};
}

}  // namespace lockstep::forecast
