#include "tools/scaling/findings.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <iterator>
#include <set>

#include "tools/scaling/bottleneck.h"
#include "tools/scaling/caveats.h"
#include "tools/scaling/forecast_text.h"
#include "tools/scaling/plan.h"
#include "tools/scaling/tables.h"

namespace lockstep::scaling {

namespace {

std::string curve_name(const Curve& curve) {
  return std::string(curve.mode == Mode::weak ? "Weak" : "Strong") + " scaling" +
         settings_text(curve.settings, " with ");
}

std::string verdict(const Row& first, const Row& last) {
  return fmt::format("{}: {} ranks reach {} times the throughput of {}; efficiency {}.",
                     curve_name(*last.curve), last.point->ranks, estimate_text(last.speedup),
                     ranks_text(first.point->ranks), estimate_text(last.efficiency));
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
  const Estimate faster = speedup_over(*base.point, *best.point);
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

/// The last row of the curve of `first` up to which the efficiency stays at or above `least`.
std::string efficient_size(const std::vector<Row>& rows, const Row& first, double least) {
  const Row* kept = &first;
  const Row* const end = rows.data() + rows.size();
  while (kept + 1 != end && kept[1].curve == first.curve && kept[1].efficiency.value >= least) ++kept;
  const bool all = kept + 1 == end || kept[1].curve != first.curve;
  if (kept == &first)
    return fmt::format(" The efficiency is below {:g} already with {}.", least, size_text(*kept[1].point));
  return fmt::format(" The efficiency is at least {:g} up to {}{}.", least, size_text(*kept->point),
                     all ? ", the largest size measured" : "");
}

/// The same for the forecast sizes, relative to the measured reference `first`. Empty if a measured size
/// misses the limit or the forecast model does not explain the measurements.
std::string efficient_forecast(const Study& study, const std::vector<Row>& rows, const Row& first) {
  int measured = 0;
  for (const Row& row : rows) {
    if (row.curve != first.curve) continue;
    if (!row.reference && row.efficiency.value < study.min_efficiency) return "";
    measured = row.point->ranks;
  }
  for (const CheckedPoint& check : study.outlook.checks)
    if (check.mode == first.curve->mode &&
        std::abs(check.model_ms / check.measured_ms - 1) > kLargestModelError)
      return "";
  const Predicted* kept = nullptr;
  for (const Predicted& size : study.outlook.points) {
    if (size.mode != first.curve->mode) continue;
    const double per_rank = 1e3 * static_cast<double>(size.batch) / size.step_ms / size.ranks;
    if (per_rank * first.point->ranks / first.samples_per_s < study.min_efficiency) break;
    kept = &size;
  }
  if (kept == nullptr || kept->ranks <= measured) return "";
  return fmt::format(" The largest forecast size that keeps {:g} is {}.", study.min_efficiency,
                     ranks_text(kept->ranks));
}

std::string cost_finding(const Row& row) {
  std::string text;
  if (std::isfinite(row.flops_per_s)) text = "sustains " + flops_text(row.flops_per_s);
  if (std::isfinite(row.training.seconds)) {
    text += fmt::format("{}would take {} for its {:.0f} steps", text.empty() ? "" : " and ",
                        time_text(row.training.seconds), row.training.steps);
    if (row.point->nodes > 0)
      text += ", or " + amount_text(row.training.hours_on(row.point->nodes)) + " node-hours";
  }
  if (text.empty()) return text;
  return fmt::format("With {} ({} scaling{}), the training {}.", size_text(*row.point),
                     mode_name(row.curve->mode), settings_text(row.curve->settings, ", "), text);
}

void add_target_findings(const Study& study, const std::vector<Row>& rows,
                         std::vector<std::string>& findings) {
  const Row* fastest = nullptr;
  std::set<const Point*> trained, missed;
  for (const Row& row : rows) {
    if (row.point->target_runs.empty()) continue;
    trained.insert(row.point);
    if (!std::isfinite(row.target.seconds.value))
      missed.insert(row.point);
    else if (fastest == nullptr || row.target.seconds.value < fastest->target.seconds.value)
      fastest = &row;
  }
  if (fastest != nullptr) {
    const std::string settings = settings_text(fastest->point->settings);
    findings.push_back(fmt::format(
        "The target ({}) was reached soonest with {} and batch size {}{}: in {} and {:.0f} steps.",
        study.target, size_text(*fastest->point), fastest->point->batch,
        settings.empty() ? "" : " (" + settings + ")", time_text(fastest->target.seconds.value),
        fastest->target.steps.value));
  }
  if (!missed.empty())
    findings.push_back(fmt::format("{} of {} configurations did not reach the target ({}) in every training.",
                                   missed.size(), trained.size(), study.target));
}

void add_outliers(const Study& study, std::vector<std::string>& advice) {
  for (const Point& point : study.points) {
    std::vector<double> times;
    for (const Launch& launch : point.launches) times.push_back(launch.step_ms);
    for (const std::size_t odd : report::outliers(times))
      advice.push_back(fmt::format(
          "Launch {} on {} is an outlier: {:.3g} ms per step, compared with a median of {:.3g}.",
          point.launches[odd].round + 1, ranks_text(point.ranks), times[odd], report::median(times)));
  }
}

void add_failures(const Study& study, std::vector<std::string>& advice) {
  for (const std::size_t at : wanted_points(study))
    if (const Point& point = study.points[at]; !point.failure.empty())
      advice.push_back(fmt::format("Failed{}: {}", settings_text(point.settings, " with "),
                                   point.failure.substr(0, point.failure.find("\nTraceback"))));
}

const Row& reference_of(const std::vector<Row>& rows, const Row& row) {
  return *std::ranges::find(rows, row.curve, &Row::curve);
}

const Row& fastest_of(const std::vector<const Row*>& rows) {
  return **std::ranges::min_element(rows, {}, [](const Row* row) { return row->step_ms.value; });
}

}  // namespace

std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows) {
  std::vector<std::string> findings;
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const std::vector<const Row*> last = largest(rows, mode);
    if (last.empty()) continue;
    for (const Row* row : last)
      if (const Row& first = reference_of(rows, *row); !row->reference)
        findings.push_back(
            verdict(first, *row) + efficient_size(rows, first, study.min_efficiency) +
            (&first == forecast_reference(rows, mode) ? efficient_forecast(study, rows, first) : ""));
    if (last.size() > 1) findings.push_back(best_setting(last));
    if (const std::string cost = cost_finding(fastest_of(last)); !cost.empty()) findings.push_back(cost);
  }
  add_target_findings(study, rows, findings);
  return findings;
}

std::vector<std::string> diagnosis_of(const Study& study, const std::vector<Row>& rows) {
  std::vector<std::string> advice;
  add_failures(study, advice);
  add_outliers(study, advice);
  if (!study.separate_jobs && spans_invocations(study))
    advice.emplace_back("Use a new directory (--output) to measure all points in one invocation.");
  if (study.script) {
    advice.emplace_back(
        "Only whole steps of a script are timed. To find its bottleneck, use torch.profiler, and measure the "
        "network with `lockstep doctor`.");
    return advice;
  }
  for (const Mode mode : {Mode::strong, Mode::weak})
    if (const std::vector<const Row*> last = largest(rows, mode); !last.empty() && !fastest_of(last).apart)
      advice.push_back(describe_bottleneck(reference_of(rows, fastest_of(last)), fastest_of(last)));
  if (std::ranges::any_of(rows, &Row::apart))
    advice.emplace_back(
        "Efficiency factors and the likely bottleneck are reported only for sync.name=bulk: with other "
        "synchronisation rules, ranks do not finish each step together, so traces cannot attribute waiting "
        "time.");
  std::ranges::move(forecast_advice(study.outlook), std::back_inserter(advice));
  return advice;
}

}  // namespace lockstep::scaling
