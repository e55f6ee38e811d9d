#include "analysis/scaling/study_figures.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <numeric>
#include <set>

#include "analysis/report/chart.h"
#include "analysis/scaling/choice.h"
#include "analysis/scaling/panels.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/tables.h"
#include "comm/link_text.h"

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
report::Line forecast_line(const Study& study, const std::vector<Row>& rows, const report::Line& measured,
                           const Row& reference) {
  report::Line line{.name = "forecast, with its range", .forecast = true};
  for (const Predicted& size : study.outlook.points) {
    if (&reference != forecast_reference(rows, size.mode, size.settings)) continue;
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
    report::Line forecast = forecast_line(study, rows, all.lines[i], *reference);
    if (i > 0) forecast.name.clear();  // the legend has it once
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
                         .unit = "ms per timed step, mean over ranks",
                         .parts = {"forward", "backward", "update", "other work", "communication",
                                   "waiting for other ranks", "data wait"},
                         .note = note};
  if (std::ranges::any_of(rows, [](const Row& row) { return row.point->launches.front().is_simulated; }))
    chart.parts[3] = "simulated computation";
  std::vector<const Curve*> curves;
  curves.reserve(rows.size());
  for (const Row& row : rows) curves.push_back(row.curve);
  if (std::ranges::any_of(rows, &Row::apart)) chart.parts.emplace_back("waits of a rule");
  std::set<const Point*> shown;
  for (const Row& row : rows) {
    if (!row.has_phases() || !shown.insert(row.point).second) continue;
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
    if (row.apart)
      bar.parts = {phases.forward, phases.backward, phases.update, phases.other, 0, 0,
                   phases.data,    phases.exposed};
    // Traced steps take another time than timed ones, so they give only the proportions.
    const double scale = row.step_ms.value / std::reduce(bar.parts.begin(), bar.parts.end());
    for (double& part : bar.parts) part *= scale;
    chart.bars.push_back(bar);
  }
  return report::svg(chart);
}

/// Whether the study compares several variants at a single size, where a line would be one point.
bool has_one_size(const std::vector<Row>& rows) {
  const auto ranks = [](const Row& row) { return row.point->ranks; };
  return rows.size() > 1 && std::ranges::count(rows, ranks(rows.front()), ranks) == std::ssize(rows);
}

/// Returns " (1.2 to 1.5 s)", the range of the times to the target, if several trainings have all reached it.
std::string seconds_range(const Point& point) {
  const std::vector<TargetRun>& runs = point.target_runs;
  if (runs.size() < 2 || !std::ranges::all_of(runs, &TargetRun::reached)) return "";
  const auto [least, most] = std::ranges::minmax(runs, {}, &TargetRun::seconds);
  return fmt::format(" ({} to {} s)", amount_text(least.seconds), amount_text(most.seconds));
}

/// Returns the mean and the range of some values.
Estimate spread_of(const std::vector<double>& values) {
  return {report::arithmetic_mean(values).value, std::ranges::min(values), std::ranges::max(values)};
}

/// Returns the mean over the seeds of each evaluation of the first one, with their range.
std::vector<report::Mark> seed_marks(const Point& point) {
  std::vector<report::Mark> marks;
  for (const TimedValue& first : point.target_runs.front().evaluations) {
    std::vector<double> seconds, values;
    for (const TargetRun& run : point.target_runs) {
      const auto same = std::ranges::find(run.evaluations, first.step, &TimedValue::step);
      if (same == run.evaluations.end()) continue;
      const TimedValue& found = first.step > 0 && &run != point.target_runs.data() ? *same : first;
      seconds.push_back(found.seconds);
      values.push_back(found.value);
    }
    marks.push_back({spread_of(seconds).value, spread_of(values)});
  }
  return marks;
}

/// With a logarithmic x axis that has a tick at each power of ten.
std::string power_chart(report::LineChart chart) {
  std::set<double> powers;
  for (const report::Line& line : chart.lines)
    for (const report::Mark& mark : line.marks)
      powers.insert({std::floor(std::log10(mark.x)), std::ceil(std::log10(mark.x))});
  if (powers.empty()) return "";
  for (auto power = static_cast<int>(*powers.begin()); power <= *powers.rbegin(); ++power)
    chart.x_ticks.push_back(std::pow(10, power));
  return report::svg(chart);
}

/// One mark per point: its best value in each training, against the bytes of its busiest rank.
std::string bytes_chart(const Study& study, const std::vector<Row>& rows, const std::string& note) {
  const std::string metric = study.metric.empty() ? metric_of(study.target) : study.metric;
  report::LineChart chart{.title = "The best " + metric_text(metric) + " by bytes",
                          .x_label = "MB per step, sent by the busiest rank",
                          .y_label = metric_text(metric),
                          .from_zero = false,
                          .solid = true,
                          .note = "Error bars show the range over the seeds. " + note};
  for (const Row& row : rows) {
    std::vector<double> values;
    for (const TargetRun& run : row.point->target_runs) {
      if (run.evaluations.empty()) continue;
      const auto [least, most] = std::ranges::minmax(run.evaluations, {}, &TimedValue::value);
      values.push_back(rises(metric) ? most.value : least.value);
    }
    if (values.empty() || !(row.wire_bytes > 0)) continue;
    const double megabytes = row.wire_bytes / 1e6;
    const std::string size = has_one_size(rows) ? "" : ranks_text(row.point->ranks) + " ";
    const char* const end =
        std::ranges::any_of(row.point->target_runs, &TargetRun::ended_early) ? " (ended early)" : "";
    chart.lines.push_back({size + choice_name(row.curve->settings) + end, {{megabytes, spread_of(values)}}});
  }
  return chart.lines.size() < 2 ? "" : power_chart(chart);
}

/// Trainings to a target end there, so their best values would show only how far they overshot it.
std::string target_bytes_chart(const Study& study, const std::vector<Row>& rows, const std::string& note) {
  report::BarChart chart{
      "Bytes to " + study.target, "MB sent by the busiest rank", {"until the target"}, {}, note};
  std::set<const Point*> shown;
  for (const Row& row : rows)
    if (const double bytes = row.wire_bytes * row.target.steps.value;
        bytes > 0 && shown.insert(row.point).second)
      chart.bars.push_back(
          {ranks_text(row.point->ranks) + " " + choice_name(row.curve->settings), {bytes / 1e6}});
  return report::svg(chart);
}

/// Returns the bandwidth of one message in Mbit/s over its size in MB, from 1 kB to 10 MB.
report::Line stated_link_line(const std::string& link) {
  const comm::Line stated = comm::parse_link(link);
  report::Line line{"simulated link", {}};
  for (const double bytes : {1e3, 1e4, 1e5, 1e6, 1e7})
    line.marks.push_back({bytes / 1e6, {8e-6 * bytes / stated.at(bytes)}});
  return line;
}

/// The calibrated link over the size of a message, and each variant's largest size at its bytes per step.
std::string bandwidth_chart(const Study& study, const std::vector<Row>& rows, const std::string& note) {
  constexpr double kBytesPerMb = 1e6, kMbitPerByte = 8e-6;
  constexpr double kSmallestBytes = 1e3;  // smaller messages measure only the latency
  report::LineChart chart{.title = "Bus bandwidth",
                          .x_label = "MB per message, or per step of a training",
                          .y_label = "Mbit/s",
                          .y_scale = report::YScale::logarithmic,
                          .note = note};
  const bench::NetworkTimes& network = study.network;
  chart.lines.push_back({network.across.swaps.empty() ? "link within a node" : "link between nodes", {}});
  for (const auto& [bytes, seconds] : (network.across.swaps.empty() ? network.inside : network.across).swaps)
    if (bytes >= kSmallestBytes)
      chart.lines[0].marks.push_back({bytes / kBytesPerMb, {kMbitPerByte * bytes / seconds}});
  if (uses_simulated_time(study))
    chart.lines[0] = stated_link_line(simulated_link_of(study, study.curves.front()));
  for (const Row& row : rows) {
    const bool has_traffic = row.busbw > 0 && row.wire_bytes > 0;
    const bool is_largest = &row == &rows.back() || (&row + 1)->reference;  // a reference begins a variant
    if (has_traffic && is_largest && row.curve->mode == rows.front().curve->mode)
      chart.lines.push_back({ranks_text(row.point->ranks) + " " + choice_name(row.curve->settings) +
                                 (row.busbw_is_least ? " (at least)" : ""),
                             {{row.wire_bytes / kBytesPerMb, {kMbitPerByte * row.busbw}}}});
  }
  std::erase_if(chart.lines, [](const report::Line& line) { return line.marks.empty(); });
  return power_chart(chart);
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
        chart.bars.push_back(
            {short_name(*row.curve, curves) + seconds_range(*row.point), {row.target.seconds.value}});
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

/// The target's first metric against time, over the trainings of each curve's largest trained size.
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
    line.marks = seed_marks(*row.point);  // replaces those of a smaller size
    line.band = runs.size() > 1;
    if (study.chooses) line.name = choice_name(row.curve->settings) + seconds_range(*row.point);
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

StudyFigure short_breakdown(const std::vector<Row>& rows) {
  constexpr std::size_t kMostBars = 8;
  std::vector<Row> shown = rows;
  if (shown.size() > kMostBars) {
    const int largest =
        std::ranges::max(rows, {}, [](const Row& row) { return row.point->ranks; }).point->ranks;
    std::erase_if(shown, [&](const Row& row) {
      return row.point->ranks != largest || row.curve->mode != rows.front().curve->mode;
    });
    std::ranges::stable_sort(shown, {}, [](const Row& row) { return row.step_ms.value; });
    shown.resize(std::min(shown.size(), kMostBars));
  }
  if (shown.size() == rows.size()) return {};
  return {"", breakdown_chart(shown, ""),
          fmt::format("The fastest variants at the largest size, in {} scaling. Bars are labelled ranks x "
                      "samples per rank.",
                      mode_name(rows.front().curve->mode))};
}

std::vector<StudyFigure> study_figures(const Study& study, const std::vector<Row>& rows,
                                       const std::string& note) {
  const StudyFigure curves{
      "curves.svg", training_chart(study, rows, note),
      "Evaluations of each variant at its largest size: the mean over the seeds, and their range as a band."};
  const StudyFigure bytes{"bytes.svg", (study.chooses ? bytes_chart : target_bytes_chart)(study, rows, note),
                          "The mean over the seeds. The bytes per step are those after any warm-up."};
  if (study.chooses) return {curves, bytes};
  const int ranks_per_node = uniform_ranks_per_node(study, rows);
  const CurveLines speedups = curve_lines(rows, [](const Row&row) { return row.speedup; }),
                   forecasts = speedup_lines(study, rows);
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
  report::LineChart forecast = speedup;
  forecast.title = "Forecast speed-up";
  forecast.lines = forecasts.lines;
  const bool is_empty = has_one_size(rows);  // each variant would be one point at 1
  return {{"speedup.svg", is_empty ? "" : size_chart(speedup, speedups, ranks_per_node, 1, 1),
           "Throughput relative to the reference, on logarithmic axes. Error bars are 95 % confidence "
           "intervals; points without one have fewer than three launches."},
          {"efficiency.svg", is_empty ? "" : size_chart(efficiency, speedups, ranks_per_node, 1, 0),
           "Efficiency: the speed-up divided by the ideal speed-up."},
          {"breakdown.svg", breakdown_chart(rows, note),
           "Bars are labelled ranks x samples per rank. Each has the step time of the table, divided in the "
           "proportions of the traces. The waits of a rule are those of rank 0 in the timed steps."},
          {"time-to-target.svg", target_chart(study, rows, ranks_per_node, note),
           std::string("Training time without start-up. ") +
               (has_one_size(rows) ? "Labels have the range of the seeds. "
                                   : "Error bars need three trainings. ") +
               "Points that missed the target are not drawn."},
          {"bandwidth.svg", bandwidth_chart(study, rows, note),
           "The line is an exchange of one message between two ranks, without training."},
          {"forecast.svg",
           study.outlook.points.empty() ? "" : size_chart(forecast, forecasts, ranks_per_node, 1, 1),
           "Forecast speed-up. Dashed lines are not measured."},
          curves,
          bytes};
}

}  // namespace lockstep::scaling
