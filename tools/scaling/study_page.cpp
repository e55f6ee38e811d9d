// report.html of a study: findings first, then tables, figures, and what was measured on.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <set>

#include "tools/report/chart.h"
#include "tools/report/page.h"
#include "tools/scaling/forecast_text.h"
#include "tools/scaling/study_page.h"
#include "tools/scaling/tables.h"

namespace lockstep::scaling {

namespace {

std::string curve_text(const Curve& curve) {
  const std::string settings = settings_text(curve.settings);
  return std::string(mode_name(curve.mode)) + " scaling" + (settings.empty() ? "" : ", " + settings);
}

/// A line for each curve, of what `value` finds in its rows.
template <class Value>
std::vector<Line> lines_of(const std::vector<Row>& rows, Value value) {
  std::vector<Line> lines;
  const Curve* curve = nullptr;
  for (const Row& row : rows) {
    if (row.curve != curve) lines.push_back({.name = curve_text(*row.curve)});
    curve = row.curve;
    lines.back().marks.push_back({static_cast<double>(row.point->ranks), value(row)});
  }
  return lines;
}

std::string speed_figures(const std::vector<Row>& rows) {
  std::set<double> ranks;
  for (const Row& row : rows) ranks.insert(row.point->ranks);
  const std::vector<double> ticks(ranks.begin(), ranks.end());
  Line ideal{.name = "ideal", .ideal = true}, full{.name = "ideal", .ideal = true};
  for (const double each : ticks) {
    ideal.marks.push_back({each, {.value = each / ticks.front()}});
    full.marks.push_back({each, {.value = 1}});
  }
  LineChart speed{
      .title = "Speed-up", .x_label = "ranks", .y_label = "relative throughput", .x_ticks = ticks};
  speed.lines = lines_of(rows, [](const Row& row) { return row.speedup; });
  speed.lines.push_back(ideal);
  LineChart efficiency{
      .title = "Efficiency", .x_label = "ranks", .y_label = "speed-up / ideal", .x_ticks = ticks};
  efficiency.lines = lines_of(rows, [](const Row& row) { return row.efficiency; });
  efficiency.lines.push_back(full);
  return html_figure(svg(speed),
                     "Throughput relative to the reference; error bars show 95 % confidence intervals.") +
         html_figure(svg(efficiency), "1 is ideal; values below 0.8 are worth investigating.");
}

std::string phase_figure(const std::vector<Row>& rows) {
  BarChart chart{.title = "Step time breakdown",
                 .unit = "ms, mean over ranks",
                 .parts = {"forward", "backward", "update", "other work", "all-reduce wait", "data wait"}};
  std::set<const Point*> shown;
  for (const Row& row : rows) {
    if (std::isnan(row.factors.load_balance) || !shown.insert(row.point).second) continue;
    const Phases& phases = row.phases;
    const std::string settings = settings_text(row.point->settings);
    chart.bars.push_back(
        {fmt::format("{} x {}{}", row.point->ranks, row.point->batch / row.point->ranks,
                     settings.empty() ? "" : " " + settings.substr(settings.find('=') + 1)),
         {phases.forward, phases.backward, phases.update, phases.other, phases.exposed, phases.data}});
  }
  return html_figure(
      svg(chart), "Each bar is labelled ranks x samples per rank. Times come from traces of the last steps.");
}

std::string launches_text(const Study& study) {
  std::string text;
  for (const Point& point : study.points) {
    text += fmt::format("{}, batch {}{}:", ranks_text(point.ranks), point.batch,
                        point.settings.empty() ? "" : ", " + settings_text(point.settings));
    for (const Launch& launch : point.launches)
      text += fmt::format(" {:.4g} ms ({} steps, {} warm-up steps excluded);", launch.step_ms, launch.steps,
                          launch.left_out);
    text += '\n';
  }
  return text;
}

constexpr auto kMethod = R"(<h2>How it was measured</h2>
<ul><li>Parentheses show 95 % confidence intervals over launches. Each round launches every configuration
once, in alternating order; ratios compare launches of the same round.</li>
<li>The result of a launch is its median step time after warm-up.</li>
<li>Exposed comm is the communication time that does not overlap with computation. It is measured against
steps of the same launch that send no gradients.</li>
<li>Global efficiency = parallel efficiency x computation efficiency. Parallel efficiency, the fraction of a
step that the average rank spends computing, is load balance x communication x data supply.</li>
<li>The serial fraction is the Karp-Flatt metric. If it grows with the number of ranks, parallel overhead is
growing.</li></ul>
)";

}  // namespace

std::string study_page(const Study& study, const std::vector<Row>& rows,
                       const std::vector<std::string>& findings) {
  std::string body = html_list(findings);
  for (const Table& table : speed_tables(rows)) body += html_table(table);
  body += "<div class=\"figures\">\n" + speed_figures(rows) + phase_figure(rows) + "</div>\n";
  if (const Table factors = factor_table(rows); !factors.rows.empty()) body += html_table(factors);
  for (const Table& table : forecast_tables(study.outlook)) body += html_table(table);
  body += kMethod;
  body += "<h2>Machine</h2>\n" + html_list(study.machine);
  body += html_details("all launches", launches_text(study)) + html_details("all settings", study.config);
  return html_page("Scaling of " + study.recipe, body);
}

}  // namespace lockstep::scaling
