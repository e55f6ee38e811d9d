#include "tools/scaling/findings.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <iterator>
#include <map>

#include "tools/scaling/bottleneck.h"
#include "tools/scaling/forecast_text.h"
#include "tools/scaling/tables.h"

namespace lockstep::scaling {

namespace {

std::string curve_name(const Curve& curve) {
  const std::string settings = settings_text(curve.settings);
  return std::string(curve.mode == Mode::weak ? "Weak" : "Strong") + " scaling" +
         (settings.empty() ? "" : " with " + settings);
}

std::string verdict(const Row& first, const Row& last) {
  return fmt::format("{}: {} ranks reach {} times the throughput of {}; efficiency {}.",
                     curve_name(*last.curve), last.point->ranks, estimate_text(last.speedup),
                     ranks_text(first.point->ranks), estimate_text(last.efficiency));
}

/// How much faster `other` is than `base` in the rounds that have both.
Estimate gain(const Point& base, const Point& other) {
  std::vector<double> ratios;
  for (const Launch& launch : other.launches) {
    const auto before = std::ranges::find(base.launches, launch.round, &Launch::round);
    if (before != base.launches.end()) ratios.push_back(before->step_ms / launch.step_ms);
  }
  return geometric_mean(ratios);
}

/// Of the settings that were swept: the best one at the largest number of ranks.
std::string best_setting(const std::vector<const Row*>& last) {
  const Row& base = *last.front();
  const Row& best = **std::ranges::min_element(last, {}, [](const Row* row) { return row->step_ms.value; });
  const std::string where =
      fmt::format("at {} ranks ({} scaling)", base.point->ranks, mode_name(base.curve->mode));
  if (&best == &base)
    return fmt::format("None of the {} settings is faster than {} {}.", last.size(),
                       settings_text(base.curve->settings), where);
  const Estimate faster = gain(*base.point, *best.point);
  const std::string both =
      settings_text(best.curve->settings) + " and " + settings_text(base.curve->settings);
  if (!(faster.low > 1))
    return fmt::format("{} do not differ significantly {}; more launches may show a difference.", both,
                       where);
  return fmt::format("Best of {} settings {}: {}, {} times as fast as {}.", last.size(), where,
                     settings_text(best.curve->settings), estimate_text(faster),
                     settings_text(base.curve->settings));
}

/// The rows of a mode at its largest number of ranks, a curve each.
std::vector<const Row*> largest(const std::vector<Row>& rows, Mode mode) {
  std::vector<const Row*> last;
  for (const Row& row : rows) {
    if (row.curve->mode != mode) continue;
    if (!last.empty() && last.front()->point->ranks < row.point->ranks) last.clear();
    if (last.empty() || last.front()->point->ranks == row.point->ranks) last.push_back(&row);
  }
  return last;
}

/// Whether launches that are compared with each other are of several calls: of other days, or other hosts.
bool spans_calls(const Study& study) {
  std::map<int, int> calls;  // by round
  for (const Curve& curve : study.curves)
    for (const std::size_t at : curve.points)
      for (const Launch& launch : study.points[at].launches)
        if (calls.emplace(launch.round, launch.call).first->second != launch.call) return true;
  return false;
}

void add_drift(const Study& study, const std::vector<std::vector<double>>& series,
               std::vector<std::string>& findings) {
  const bool apart = spans_calls(study);
  const Drift change = drift(series);
  if (change.chance < 0.05 && std::abs(change.change) > 0.05)
    findings.push_back(
        fmt::format("The machine became {:.0f} % {} during the study.{}", 100 * std::abs(change.change),
                    change.change > 0 ? "slower" : "faster",
                    apart ? "" : " Speed-ups compare neighbouring launches, so they remain valid."));
  if (apart)
    findings.emplace_back(
        "Some speed-ups compare launches from different invocations of `lockstep scale`, and the machine may "
        "have changed in between. Use a new directory (--output) to measure all of them together.");
}

void add_measurement(const Study& study, std::vector<std::string>& findings) {
  std::vector<std::vector<double>> series;
  std::vector<double> others;
  for (const Point& point : study.points) {
    series.emplace_back();
    for (const Launch& launch : point.launches) {
      series.back().push_back(launch.step_ms);
      others.push_back(launch.other_cores);
    }
    for (const std::size_t odd : outliers(series.back()))
      findings.push_back(fmt::format(
          "Launch {} on {} is an outlier: {:.3g} ms per step, compared with a median of {:.3g}.",
          point.launches[odd].round + 1, ranks_text(point.ranks), series.back()[odd], median(series.back())));
  }
  if (const double cores = arithmetic_mean(others).value; cores > kFewCores)
    findings.push_back(
        fmt::format("Other programs kept {:.1f} cores of the machine busy between launches, which slowed the "
                    "measured runs.",
                    cores));
  add_drift(study, series, findings);
  findings.insert(findings.end(), study.notes.begin(), study.notes.end());
}

}  // namespace

std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows) {
  std::vector<std::string> findings, causes;
  const auto first = [&](const Row& row) -> const Row& {
    return *std::ranges::find(rows, row.curve, &Row::curve);
  };
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const std::vector<const Row*> last = largest(rows, mode);
    for (const Row* row : last)
      if (!row->reference) findings.push_back(verdict(first(*row), *row));
    if (last.size() > 1) findings.push_back(best_setting(last));
    if (last.empty()) continue;
    const Row& best = **std::ranges::min_element(last, {}, [](const Row* row) { return row->step_ms.value; });
    if (!best.apart) causes.push_back(describe_bottleneck(first(best), best));
  }
  if (std::ranges::any_of(rows, &Row::apart))
    causes.emplace_back(
        "Efficiency factors and the likely bottleneck are reported only for sync.name=bulk: with other "
        "synchronisation rules, ranks do not finish each step together, so traces cannot attribute waiting "
        "time.");
  add_measurement(study, findings);
  std::ranges::move(causes, std::back_inserter(findings));
  std::ranges::move(forecast_findings(study.outlook), std::back_inserter(findings));
  return findings;
}

}  // namespace lockstep::scaling
