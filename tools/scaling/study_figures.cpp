#include "tools/scaling/study_figures.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <set>

#include "tools/report/chart.h"
#include "tools/scaling/choice.h"
#include "tools/scaling/panels.h"
#include "tools/scaling/run_times.h"
#include "tools/scaling/tables.h"

namespace lockstep::scaling {

namespace {

/// Whether all sizes have the same number of ranks per node, and which; 0 otherwise.
int uniform_ranks_per_node(const Study& study, const std::vector<Row>& rows) {
  std::set<double> ratios;
  for (const Row& row : rows) ratios.insert(static_cast<double>(row.point->ranks) / row.point->nodes);
  for (const Predicted& size : study.outlook.points)
    ratios.insert(static_cast<double>(size.ranks) / size.nodes);
  const double ratio = ratios.size() == 1 ? *ratios.begin() : 0;
  return std::isfinite(ratio) && ratio == std::floor(ratio) ? static_cast<int>(ratio) : 0;
}

/// Speed-ups over the same reference as the measured curve. The line starts at the last measured point that
/// is smaller than all forecasts.
report::Line forecast_line(const Study& study, const report::Line& measured, const Row& reference) {
  report::Line line{.name = "forecast, with its range", .forecast = true};
  for (const Predicted& size : study.outlook.points) {
    if (size.mode != reference.curve->mode) continue;
    const double speedup = 1e3 * static_cast<double>(size.batch) / size.step_ms / reference.samples_per_s;
    const Estimate range{size.speedup, size.speedup_low, size.speedup_high};
    if (!(size.speedup_low > 0)) line.name = "forecast";
    line.marks.push_back({static_cast<double>(size.ranks),
                          size.speedup_low > 0 ? range.times(speedup / size.speedup) : Estimate{speedup}});
  }
  if (line.marks.empty()) return line;
  const auto before = std::find_if(measured.marks.rbegin(), measured.marks.rend(),
                                   [&](const report::Mark& mark) { return mark.x < line.marks.front().x; });
  if (before != measured.marks.rend()) line.marks.insert(line.marks.begin(), {before->x, {before->y.value}});
  return line;
}

/// One line per curve over its ranks, with the reference row of each line.
struct CurveLines {
  std::vector<report::Line> lines;
  std::vector<const Row*> references;
  [[nodiscard]] std::vector<const Curve*> curves() const {
    std::vector<const Curve*> all;
    all.reserve(references.size());
    for (const Row* reference : references) all.push_back(reference->curve);
    return all;
  }
};

CurveLines curve_lines(const std::vector<Row>& rows, Estimate (*value)(const Row&)) {
  CurveLines all;
  for (const Row& row : rows) {
    if (row.reference) {
      all.lines.emplace_back();
      all.references.push_back(&row);
    }
    all.lines.back().marks.push_back({static_cast<double>(row.point->ranks), value(row)});
  }
  return all;
}

CurveLines speedup_lines(const Study& study, const std::vector<Row>& rows) {
  CurveLines all = curve_lines(rows, [](const Row& row) { return row.speedup; });
  for (std::size_t i = all.lines.size(); i-- > 0;) {
    const Row* const reference = all.references[i];
    if (reference != forecast_reference(rows, reference->curve->mode)) continue;
    const report::Line forecast = forecast_line(study, all.lines[i], *reference);
    if (forecast.marks.empty()) continue;
    const auto after = static_cast<std::ptrdiff_t>(i) + 1;
    all.lines.insert(all.lines.begin() + after, forecast);
    all.references.insert(all.references.begin() + after, reference);
  }
  return all;
}

/// Adds the x axis and the ideal line, which is `ideal` at the smallest size and grows with this power of the
/// size. The x values of `chart` are ranks; they become nodes if `ranks_per_node` is known.
std::string size_chart(report::LineChart chart, const CurveLines& lines, int ranks_per_node, double ideal,
                       double power) {
  std::set<double> sizes;
  for (report::Line& line : chart.lines)
    for (report::Mark& mark : line.marks) {
      mark.x /= std::max(1, ranks_per_node);
      sizes.insert(mark.x);
    }
  if (sizes.empty()) return "";
  chart.x_ticks.assign(sizes.begin(), sizes.end());
  chart.x_label = ranks_per_node == 0 ? "ranks" : "nodes (" + ranks_text(ranks_per_node) + " per node)";
  chart.solid = true;
  report::Line line{.name = "ideal", .ideal = true};
  for (const double size : sizes)
    line.marks.push_back({size, {ideal * std::pow(size / *sizes.begin(), power)}});
  if (std::isfinite(ideal)) chart.lines.push_back(line);
  return sweep_chart(chart, lines.curves());
}

std::string breakdown_chart(const std::vector<Row>& rows, const std::string& note) {
  report::BarChart chart{.title = "Step time breakdown",
                         .unit = "ms per step, mean over ranks",
                         .parts = {"forward", "backward", "update", "other work", "communication",
                                   "waiting for other ranks", "data wait"},
                         .note = note};
  std::vector<const Curve*> curves;
  curves.reserve(rows.size());
  for (const Row& row : rows) curves.push_back(row.curve);
  if (std::ranges::any_of(rows, &Row::apart)) chart.parts.emplace_back("whole step of a relaxed rule");
  std::set<const Point*> shown;
  for (const Row& row : rows) {
    const bool is_traced = !std::isnan(row.factors.load_balance.value);
    if (!(is_traced || row.apart) || !shown.insert(row.point).second) continue;
    const Point& point = *row.point;
    std::string name = ranks_text(point.ranks);
    if (point.batch_is_known) name += fmt::format(" x {}", point.batch / point.ranks);
    if (const std::string variant = short_name(*row.curve, curves);
        !variant.empty() && !point.settings.empty())
      name += ", " + variant;
    const Phases& phases = row.phases;
    // One rank does not communicate: it waits for its own threads.
    const double sums = row.waits.communication, own = point.ranks == 1 ? sums : 0;
    report::Bar bar{name,
                    {phases.forward, phases.backward, phases.update, phases.other + own, sums - own,
                     std::max(0.0, phases.exposed - sums), phases.data}};
    if (row.apart) bar.parts.push_back(row.step_ms.value);  // all its other parts are 0
    chart.bars.push_back(bar);
  }
  return report::svg(chart);
}

/// Whether the study compares several variants at a single size, where a line would be one point.
bool has_one_size(const std::vector<Row>& rows) {
  const auto ranks = [](const Row& row) { return row.point->ranks; };
  return rows.size() > 1 && std::ranges::count(rows, ranks(rows.front()), ranks) == std::ssize(rows);
}

std::string target_chart(const Study& study, const std::vector<Row>& rows, int ranks_per_node,
                         const std::string& note) {
  if (std::ranges::none_of(rows, [](const Row& row) { return std::isfinite(row.target.seconds.value); }))
    return "";
  if (has_one_size(rows)) {
    report::BarChart chart{"Time to " + study.target, "seconds", {"training, without start-up"}, {}, note};
    std::vector<const Curve*> curves(rows.size());
    std::ranges::transform(rows, curves.begin(), &Row::curve);
    for (const Row& row : rows)
      if (std::isfinite(row.target.seconds.value))
        chart.bars.push_back({short_name(*row.curve, curves), {row.target.seconds.value}});
    return report::svg(chart);
  }
  const CurveLines times = curve_lines(rows, [](const Row& row) { return row.target.seconds; });
  return size_chart({.title = "Time to " + study.target,
                     .y_label = "seconds",
                     .lines = times.lines,
                     .y_scale = report::YScale::logarithmic,
                     .note = note},
                    times, ranks_per_node, rows.front().target.seconds.value, -1);
}

/// The target's first metric against time, in the first training of each curve's largest trained size.
std::string training_chart(const Study& study, const std::vector<Row>& rows, const std::string& note) {
  constexpr std::size_t kMostMarkers = 8;  // more would hide the dashes of overlapping lines
  const std::string metric = study.metric.empty() ? metric_of(study.target) : metric_text(study.metric);
  report::LineChart chart{
      .title = study.metric.empty() ? "Evaluation: " + metric : "The " + metric + " over time",
      .x_label = "seconds",
      .y_label = metric,
      .from_zero = false,
      .note = note};
  std::vector<const Curve*> curves;
  for (const Row& row : rows) {
    const std::vector<TargetRun>& runs = row.point->target_runs;
    if (runs.empty() || runs.front().evaluations.empty()) continue;
    if (curves.empty() || curves.back() != row.curve) {
      curves.push_back(row.curve);
      chart.lines.emplace_back();
    }
    report::Line& line = chart.lines.back();
    line.marks.clear();  // those of a smaller size
    for (const TimedValue& each : runs.front().evaluations)
      line.marks.push_back({each.seconds, {each.value}});
    if (study.chooses) line.name = choice_name(row.curve->settings);
    line.dots = line.marks.size() <= kMostMarkers;
  }
  if (!study.target.empty() && !curves.empty()) {
    double end_s = 0;
    for (const report::Line& line : chart.lines) end_s = std::max(end_s, line.marks.back().x);
    const Estimate target{threshold_of(study.target)};
    chart.lines.push_back({.name = "target", .marks = {{0, target}, {end_s, target}}, .ideal = true});
  }
  // The candidates of a choice are not a grid of settings.
  return study.chooses && !curves.empty() ? report::svg(chart) : sweep_chart(chart, curves);
}

}  // namespace

std::vector<StudyFigure> study_figures(const Study& study, const std::vector<Row>& rows,
                                       const std::string& note) {
  const StudyFigure curves{"curves.svg", training_chart(study, rows, note),
                           "Evaluations in the first training of each variant, at its largest size."};
  if (study.chooses) return {curves};
  const int ranks_per_node = uniform_ranks_per_node(study, rows);
  const CurveLines speedups = speedup_lines(study, rows);
  const report::LineChart speedup{.title = "Speed-up",
                                  .y_label = "throughput / reference",
                                  .lines = speedups.lines,
                                  .y_scale = report::YScale::logarithmic,
                                  .note = note};
  report::LineChart efficiency{.title = "Efficiency",
                               .y_label = "speed-up / ideal",
                               .lines = speedups.lines,
                               .y_scale = report::YScale::fraction,
                               .note = note};
  for (std::size_t i = 0; i < efficiency.lines.size(); ++i)
    for (report::Mark& mark : efficiency.lines[i].marks)
      mark.y = mark.y.times(speedups.references[i]->point->ranks / mark.x);
  // Without a second size or a forecast, each variant would be one point at 1.
  const bool is_empty = has_one_size(rows) && speedups.lines.size() == rows.size();
  return {{"speedup.svg", is_empty ? "" : size_chart(speedup, speedups, ranks_per_node, 1, 1),
           "Throughput relative to the reference, on logarithmic axes. Error bars are 95 % confidence "
           "intervals; points without one have fewer than three launches."},
          {"efficiency.svg", is_empty ? "" : size_chart(efficiency, speedups, ranks_per_node, 1, 0),
           "Speed-up divided by the ideal speed-up."},
          {"breakdown.svg", breakdown_chart(rows, note),
           "Bars are labelled ranks x samples per rank. The times are means over traces of the last steps, "
           "whereas the table has medians."},
          {"time-to-target.svg", target_chart(study, rows, ranks_per_node, note),
           std::string("Training time without start-up. ") +
               (has_one_size(rows) ? "" : "Error bars need three trainings. ") +
               "Points that missed the target are not drawn."},
          curves};
}

}  // namespace lockstep::scaling
